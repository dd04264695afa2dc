# Publishes the manual and the playground on GitHub Pages.
name: book
on:
  push:
    branches: [main]
permissions:
  contents: read
concurrency: pages

jobs:
  build:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
      - run: cargo install --locked mdbook mdbook-mermaid
      - run: cargo xtask playground
      - run: mdbook-mermaid install docs && mdbook build docs
      - uses: actions/upload-pages-artifact@v5
        with:
          path: target/book

  publish:
    needs: build
    runs-on: ubuntu-24.04
    environment: github-pages
    permissions:
      pages: write
      id-token: write
    steps:
      - uses: actions/deploy-pages@v5

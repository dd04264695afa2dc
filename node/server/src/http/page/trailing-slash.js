// Inlined into the HTML page. If a proxy serves the page at `/holm`, relative URLs need `/holm/`.
if (!location.pathname.endsWith("/")) {
  location.replace(`${location.origin}${location.pathname}/${location.search}${location.hash}`);
}

// Tests the playground in Chromium, and the lessons' commands. Run from the repository's root after
// `cargo xtask playground`, with a build of `holm-sim-core --features mutations` as the argument.

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { readFileSync, statSync } from "node:fs";
import process from "node:process";
import { after, test } from "node:test";
import { pathToFileURL } from "node:url";
import { chromium } from "playwright-core";

const FILE = "docs/playground.html";
const FILE_BYTES_MAX = 3_000_000;
/** Only a hanging page takes this long, even on a busy machine. */
const TIMEOUT_MILLIS = 600_000;

const executablePath = execFileSync("sh", ["-c", "command -v chromium"]).toString().trim();
const browser = await chromium.launch({ executablePath, timeout: TIMEOUT_MILLIS });
const page = await browser.newPage({ offline: true });
page.setDefaultTimeout(TIMEOUT_MILLIS);
after(() => browser.close());

/**
 * Runs the native binary.
 * @param {string} words
 */
function native(words) {
  return spawnSync(process.argv[2], words.split(" "), { encoding: "utf8", maxBuffer: Infinity });
}

/** Waits for the end of the current request, and returns its message. */
function result() {
  return page.locator("#status[class]:not(.running)").innerText();
}

/** @param {Record<string, string> | string} fields */
async function open(fields) {
  await page.goto("about:blank");
  await page.goto(`${pathToFileURL(FILE)}#${new URLSearchParams(fields)}`);
  await page.locator("#lessons a").first().waitFor();
  if (!(await page.locator("#schedule").isVisible())) await page.click("summary");
  return result();
}

/** @param {string} name */
async function press(name) {
  await page.getByRole("button", { name }).click();
  return result();
}

/**
 * Asserts that the viewer holds the trace that the native binary prints.
 * @param {string} words
 */
async function assertSameTrace(words) {
  const shown = await page.frameLocator("#viewer").locator("[data-ready] #trace").textContent();
  const printed = native(`trace --json ${words}`).stdout.replaceAll("<", "\\u003c");

  // The two builds may be of different commits.
  const [inPage, inBinary] = [shown, printed].map((trace) =>
    trace?.trim().replace(/"commit":".*?"/, ""),
  );
  assert.ok(inPage === inBinary, `the traces of ${words} differ`);
}

test("the file is small", () => {
  assert.ok(statSync(FILE).size <= FILE_BYTES_MAX);
});

test("each lesson fails as the manual says, and passes with its rule", async () => {
  const pattern = /sim replay (sim\/lessons\/(\S+)\.schedule) (.*?)\n# BROKEN: (.*?)\n/gs;
  const lessons = [...readFileSync("docs/guide/lessons.md", "utf8").matchAll(pattern)];
  assert.equal(lessons.length, 7);

  for (const [, file, lesson, options, violation] of lessons) {
    assert.ok(native(`replay ${file} ${options}`).stdout.includes(`BROKEN: ${violation}`), lesson);
    assert.equal(native(`sweep ${file} --seeds 0..100`).status, 0, lesson);
    const { stderr } = native(`sweep ${file} --seeds 0..100 ${options}`);
    assert.equal(stderr.split(`BROKEN: ${violation}`).length - 1, 100, lesson);

    const [checker, cause] = violation.split(": ");
    assert.equal(
      await open({ lesson }),
      `Without the rule, the check “${checker}” fails: ${cause}.`,
    );
    assert.ok((await page.locator("#frames svg").count()) >= 5, lesson);
    await assertSameTrace(`${file} ${options}`);
    const current = page.frameLocator("#viewer").locator("#events .now");
    assert.ok((await current.innerText()).includes(violation), lesson);

    assert.match(await press("Run with the rule restored"), /this run passes/);
  }
});

test("a seed gives the native trace, also if it ends in a panic", async () => {
  assert.match(await open({ seed: "7" }), /this run passes/);
  await assertSameTrace("--seed 7");

  assert.match(
    await open({ seed: "103", mutation: "AckByIndex", checkers: "guarantees" }),
    /own assertions/,
  );
  await assertSameTrace("--seed 103 --mutation AckByIndex --guarantees-only");
});

test("a search finds the native schedule, which can be edited and shared", async () => {
  await open({});
  await page.selectOption("#mutation", "QuorumOffByOne");
  await page.check("#guarantees-only");
  await page.fill("#first-seed", "12");
  assert.match(await press("Find a failing run"), /^Seed 12 fails.*election safety/);

  const schedule = await page.inputValue("#schedule");
  const { stdout } = native("shrink --seed 12 --mutation QuorumOffByOne --guarantees-only");
  assert.equal(schedule, stdout.replace(/^#.*\n/m, ""));

  const edited = `${schedule}# 100% & more + ü\n`;
  await page.fill("#schedule", edited);
  await press("Share as a link");
  const { hash } = new URL(await page.inputValue("#link"));
  assert.match(await open(hash.slice(1)), /election safety/);
  assert.equal(await page.inputValue("#schedule"), edited);
});

test("a search shows its progress, and can be stopped", async () => {
  // This bug does no harm, so the search does not end by itself.
  await open({ mutation: "AppendsExceedWindow", checkers: "guarantees" });
  await page.getByRole("button", { name: "Find a failing run" }).click();
  await page.getByText("Running seed").waitFor();

  const closed = page.workers().map((worker) => new Promise((done) => worker.on("close", done)));
  assert.equal(await press("Stop"), "Stopped.");
  assert.notEqual((await Promise.all(closed)).length, 0);
});

test("a line that does not run as written is pointed out", async () => {
  const lesson = readFileSync("sim/lessons/single-vote.schedule", "utf8");
  assert.match(await open({ schedule: `${lesson}at 0s remove-leader` }), /line 11: .* no leader/);

  // An older file skips such a line, and passes.
  const older = `${readFileSync("sim/tests/schedules/core.schedule", "utf8")}at 0s remove-leader`;
  assert.match(await open({ schedule: older }), /this run passes.*line 8: .* no leader/);
});

test("a bad link gets a message, in which its text stays text", async () => {
  const markup = "<img/src=x>";
  assert.match(await open({ schedule: `holm-schedule 4\r\n${markup}` }), /line 2: `<img\/src=x>`/);
  assert.match(await open({ mutation: markup }), /unknown bug: <img\/src=x>/);
  assert.match(await open({ lesson: markup }), /no valid lesson/);
  assert.match(await open({ schedule: "x".repeat(500_001) }), /more than 500,000 characters/);
});

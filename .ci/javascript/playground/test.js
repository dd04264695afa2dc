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

function viewer() {
  return page.frameLocator("#viewer");
}

/** Returns all that the page shows of its run. */
async function screen() {
  return {
    verdict: await result(),
    rule: await page.innerText("#rule"),
    frames: await page.locator("#frames svg").count(),
    schedule: await page.inputValue("#schedule"),
    remarks: await page.locator("#remarks:visible li").count(),
    title: await viewer().locator("[data-ready] h1").innerText(),
    trace: await viewer().locator("#trace").textContent(),
  };
}

/** Asserts that a reload and a shared link both show the run that is on the screen. */
async function assertAddressIsRun() {
  const shown = await screen();
  await page.reload();
  assert.deepEqual(await screen(), shown);

  await press("Share as a link");
  await open(new URL(await page.inputValue("#link")).hash.slice(1));
  assert.deepEqual(await screen(), shown);
}

/**
 * Asserts that Tab reaches each control of the page and its viewer, and that nothing covers it.
 */
async function assertControlsAreReachable() {
  await viewer().locator("[data-ready]").waitFor();
  const controls = ":is(a, button, input, select, textarea, summary):visible";
  for (const scope of [page, viewer()]) {
    const markFocused = (/** @type {Element[]} */ all) => {
      for (const it of all) it.addEventListener("focus", () => it.setAttribute("data-reached", ""));
    };
    await scope.locator(controls).evaluateAll(markFocused);
  }

  await page.locator("#lessons a").first().focus();
  const unreached = `${controls}:not([data-reached])`;
  for (let presses = 0; (await viewer().locator(unreached).count()) > 0; presses += 1) {
    assert.ok(presses < 200, await viewer().locator(unreached).first().innerText());
    await page.keyboard.press("Tab");
  }
  assert.equal(await page.locator(unreached).count(), 0);

  for (const scope of [page, viewer()]) {
    for (const control of await scope.locator(controls).all()) await control.click({ trial: true });
    const overflow = await scope.locator("html").evaluate((it) => it.scrollWidth - it.clientWidth);
    assert.equal(overflow, 0);
  }
}

/** @param {Record<string, string> | string} fields */
async function open(fields) {
  await page.goto("about:blank");
  await page.goto(`${pathToFileURL(FILE)}#${new URLSearchParams(fields)}`);
  await page.locator("#lessons a").first().waitFor();
  if (!(await page.locator("#schedule").isVisible())) await page.click("#workbench > summary");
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
  const shown = await viewer().locator("[data-ready] #trace").textContent();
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
    const current = viewer().locator("#events .now");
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
  assert.match(await press("Find a failing run"), /shrunk from seed 12.*election safety/);
  assert.match(await viewer().locator("h1").innerText(), /from seed 12$/);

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
  assert.equal(await press("Stop"), `Stopped at seed ${await page.inputValue("#first-seed")}.`);
  assert.notEqual((await Promise.all(closed)).length, 0);
});

test("a line that does not run as written is pointed out", async () => {
  const lesson = readFileSync("sim/lessons/single-vote.schedule", "utf8");
  const verdict = await open({ schedule: `${lesson}at 0s remove-leader\n# The end.` });
  assert.match(verdict, /No rule is broken, but line 11: .* no leader/);
  assert.equal(await page.evaluate("getSelection().toString()"), "at 0s remove-leader");
  assert.doesNotMatch(await viewer().locator("body").innerText(), /BROKEN|violation/);

  assert.match(await open({ schedule: "holm-schedule 5\nlink none" }), /schedule may prevent that/);

  // An older file skips such a line, and passes.
  const older = `${readFileSync("sim/tests/schedules/core.schedule", "utf8")}at 0s remove-leader`;
  assert.match(await open({ schedule: older }), /this run passes/);
  assert.match(await page.innerText("#remarks li"), /line 8: .* no leader/);
});

test("a bad link gets a message, in which its text stays text", async () => {
  const markup = "<img/src=x>";
  assert.match(await open({ schedule: `holm-schedule 4\r\n${markup}` }), /line 2: <img\/src=x>/);
  assert.match(await open({ mutation: markup }), /unknown bug: <img\/src=x>/);
  assert.match(await open({ lesson: markup }), /no valid lesson/);
  assert.match(await open({ schedule: "x".repeat(500_001) }), /more than 500,000 characters/);
});

test("the address is the run on the screen", async () => {
  await open({ lesson: "figure-8" });
  await page.fill("#schedule", `${await page.inputValue("#schedule")}at 3s put value=9\n`);
  await press("Run with the rule restored");
  await assertAddressIsRun();

  await page.selectOption("#mutation", "QuorumOffByOne");
  await page.fill("#first-seed", "12");
  assert.match(await press("Run this seed"), /^This is seed 12. Without the rule/);
  await press("Run with the rule restored");
  await assertAddressIsRun();

  await press("Find a failing run");
  await assertAddressIsRun();
});

test("a changed input ends the verdict and the link, and survives Back", async () => {
  await open({ lesson: "single-vote" });
  await press("Share as a link");
  await page.selectOption("#mutation", "AckByIndex");
  assert.match(await result(), /inputs have changed/);
  assert.equal(await page.locator("#link:visible, #viewer:visible").count(), 0);

  const edited = `${await page.inputValue("#schedule")}# Not run yet.`;
  await page.fill("#schedule", edited);
  await page.locator("#lessons a").last().press("Enter");
  await page.locator("#lessons a:last-child[aria-current]:focus").waitFor();
  await result();

  await page.goBack();
  await page.locator("#lessons a[aria-current]").waitFor({ state: "detached" });
  assert.equal(await page.inputValue("#schedule"), edited);
  assert.equal(await page.inputValue("#mutation"), "AckByIndex");

  await page.fill("#schedule", `${edited} Nor this.`);
  await press("Run this seed");
  await page.goBack();
  await page.getByText("This is seed").waitFor({ state: "detached" });
  assert.equal(await page.inputValue("#schedule"), `${edited} Nor this.`);
});

test("a link that was cut says so", async () => {
  await open({ lesson: "single-vote" });
  await press("Share as a link");
  const fragment = new URL(await page.inputValue("#link")).hash.slice(1);

  for (const end of [fragment.lastIndexOf("at+"), fragment.indexOf("&schedule"), 9, 3]) {
    assert.match(await open(fragment.slice(0, end)), /link is damaged/);
  }
});

test("each control can be reached on a phone and by keyboard, with the longest status", async () => {
  await page.setViewportSize({ width: 360, height: 640 });
  const lesson = readFileSync("sim/lessons/single-vote.schedule", "utf8");
  const skipped = "at 0s try remove-leader\n".repeat(300);
  await open({ schedule: `${lesson}${skipped}at 1s expect member=1 log=${"1,".repeat(900)}1` });
  assert.ok((await result()).length > 1_000);
  await assertControlsAreReachable();

  await open({ lesson: "figure-8" });
  await assertControlsAreReachable();

  // The step buttons stay in view with the logs that they change.
  await viewer().locator("#logs").scrollIntoViewIfNeeded();
  await page.locator("#viewer").scrollIntoViewIfNeeded();
  const { y = -1 } = (await viewer().locator("#back").boundingBox()) ?? {};
  assert.ok(y >= 0 && y < 640, String(y));

  await viewer().locator("summary").press("Space");
  assert.equal(await viewer().locator("details[open]").count(), 1);
  assert.equal(await viewer().locator("#play").innerText(), "Play");
});

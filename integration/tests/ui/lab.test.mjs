// The election lab: experiments on the cluster's masters, lessons in the simulator, and exported replays.

import assert from "node:assert/strict";
import { chmodSync, copyFileSync, linkSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { afterEach, beforeEach, test } from "node:test";
import { pathToFileURL } from "node:url";

import { assertAccessible, browser, browserTest, see } from "./browser.mjs";
import { MARKUP, PROGRAM, TIMEOUT_MS, addUser, apply, temporaryDirectory, trierarch, until } from "./cluster.mjs";

/** @typedef {import("playwright-core").Page} Page */

const NOBODY = 65534;
const LEADER = '.lab-member[data-role="leader"]';
const HEARTBEATS = '.lab-flow[data-state="heartbeats"]';
const CUT = '.lab-link[data-cut="true"]';

/** @param {Page} page @param {string | RegExp} name */
const button = (page, name) => page.getByRole("button", { name, exact: true }).first();

/** @param {Page} page @param {string} selector @param {number} count */
const seeCount = (page, selector, count) => until(async () => (await page.locator(selector).count()) === count);

/** @returns {{name: string, node_id: number, role: string, faults?: {kind: string, forMs: number}[]}[]} */
const statuses = () => Object.values(JSON.parse(trierarch("raft", "status", "-o", "json")));
const faults = () => statuses().flatMap((status) => status.faults ?? []);

/** Sends an action as the page's buttons do, and returns the HTTP status. @param {Page} page @param {string} form */
function post(page, form) {
  return page.evaluate(
    async (fields) => (await fetch("/lab/actions", { method: "POST", body: new URLSearchParams(fields) })).status,
    form,
  );
}

/** Returns the kubeconfig of a user who may only read the state of the store. */
function addSpectator() {
  const rules = [{ nonResourceURLs: ["/raft/v1/*"], verbs: ["get"] }];
  apply("lab", { apiVersion: "rbac.authorization.k8s.io/v1", kind: "ClusterRole", metadata: { name: "raft" }, rules });
  return addUser("spectator", "--role", "raft");
}

/** Installs both programs where every user can run them, and returns options for a user without a cluster. */
function unprivilegedUser() {
  const home = temporaryDirectory();
  chmodSync(home, 0o755);
  for (const name of ["trierarch", "trierarch-simulator"]) {
    try {
      linkSync(join(dirname(PROGRAM), name), join(home, name));
    } catch {
      copyFileSync(join(dirname(PROGRAM), name), join(home, name));
    }
  }
  const env = { HOME: home, KUBECONFIG: "", TRIERARCH_DATA_DIR: join(home, "none") };
  return { uid: NOBODY, program: join(home, "trierarch"), env };
}

/** @returns {{heartbeatMs: number, electionMaxMs: number, preVote: boolean}[]} */
const timers = () => Object.values(JSON.parse(trierarch("raft", "timers", "-o", "json")));
const isolate = () => trierarch("raft", "fault", "add", "drop", "--master", "m2", "--for", "5m");

beforeEach(() => trierarch("raft", "experiments", "enable"));
afterEach(() => trierarch("raft", "experiments", "disable"));

browserTest("an administrator enables experiments, and disabling them ends the faults of all masters", async (page) => {
  trierarch("raft", "experiments", "disable");
  assert.throws(isolate, /trierarch raft experiments enable/);
  await page.goto("/lab");
  await see(page, ".lab-hint", "experiments are off");
  page.once("dialog", (dialog) => dialog.accept());
  await Promise.all([page.waitForRequest(/\/lab\/actions\?context=$/), button(page, "Enable experiments").click()]);
  await button(page, "Disable experiments").waitFor();
  await until(() => trierarch("audit", "--since", "5m", "-o", "json").includes("/raft/v1/enable-experiments"));

  isolate();
  const [isolated, other] = ["m2", "m3"].map((wanted) => statuses().find(({ name }) => name === wanted)?.node_id);
  await see(page, `.lab-clients [data-id="${isolated}"]`, /refused|no response/);
  await see(page, `.lab-clients [data-id="${other}"]`, "served");
  // Only a master on the other side of the partition gets the request.
  assert.equal(await post(page, `action=disable&member=${other}`), 204);
  await until(() => faults().length === 0);
  await button(page, "Enable experiments").waitFor();
  assert.throws(isolate, /experiments are off/);
});

browserTest("the timers and pre-vote are changed on all masters, and restored", async (page) => {
  await page.setViewportSize({ width: 1360, height: 800 });
  await page.goto("/lab");
  await seeCount(page, HEARTBEATS, 2);
  await page.getByLabel("Duration").selectOption("300");
  await seeCount(page, '.lab-clients [data-outcome="acknowledged"]', 3);
  const timeline = await page.locator(".lab-timeline").boundingBox();
  assert.ok(timeline && timeline.y + timeline.height <= 800, "the timeline is visible without scrolling");
  await button(page, "Timers").click();
  await page.getByLabel("Maximum election timeout").fill("20");
  await button(page, "Apply").click();
  await see(page, ".lab-timers .lab-failure", "must be greater than");
  await page.getByLabel("Maximum election timeout").fill("900");
  await page.getByLabel("Pre-vote", { exact: true }).uncheck();
  await button(page, "Apply").click();
  await page.locator(".lab-timers").waitFor({ state: "hidden" });
  await see(page, ".lab-hint", /to 900 ms, pre-vote off, for another/);
  assert.ok(timers().every(({ electionMaxMs, preVote }) => electionMaxMs === 900 && !preVote));
  await button(page, "Timers").click();
  await button(page, "Restore defaults").click();
  await until(() => timers().every(({ electionMaxMs, preVote }) => electionMaxMs !== 900 && preVote));
});

browserTest("a viewer watches the masters and cannot inject faults", async (page) => {
  await page.goto("/lab");
  await seeCount(page, HEARTBEATS, 2);
  await see(page, ".lab-hint", /read-only.*"experiment"/);
  assert.equal(await page.locator(".lab-stage").getByRole("button").count(), 0);
  const attempts = ["cut", "pause", "slow-disk", "transfer", "heal", "timers", "enable", "disable"].map((action) =>
    post(page, `action=${action}&member=2&seconds=5`));
  assert.deepEqual(await Promise.all(attempts), attempts.map(() => 403));
  assert.deepEqual(faults(), []);
}, { env: { KUBECONFIG: addSpectator() } });

browserTest("the leader is cut off, and the others elect a new one", async (page) => {
  await page.goto("/lab");
  await seeCount(page, HEARTBEATS, 2);
  const old = await page.textContent(`${LEADER} .lab-name`);
  await page.getByLabel("Duration").selectOption("300");
  await button(page, new RegExp(`^${old} term`)).click();
  await button(page, "Isolate").click();
  await see(page, ".lab-summary", `${old} does not know yet`);
  await see(page, ".lab-events li", /m\d votes for m\d in term/);
  assert.deepEqual(faults().map(({ kind, forMs }) => [kind, forMs]), [["drop", 300_000]]);

  await button(page, /becomes a candidate/).click();
  await see(page, '.lab-member[data-role="candidate"]');
  await assertAccessible(page);

  // A page that is opened during the partition finds the fault, and can end it on the isolated master.
  await page.reload();
  await seeCount(page, CUT, 2);
  await seeCount(page, LEADER, 2);
  await button(page, "Heal all").click();
  await see(page, ".lab-events li", `${old} steps down`);
  await seeCount(page, HEARTBEATS, 2);
});

browserTest("each action reaches its master from the keyboard, and faults expire", async (page) => {
  await page.goto("/lab");
  await seeCount(page, HEARTBEATS, 2);
  await page.getByLabel("Duration").selectOption("300");
  const [a, b] = statuses().filter(({ role }) => role !== "leader");
  /** @param {string | RegExp} name */
  const press = (name) => page.getByRole("button", { name, disabled: false }).press("Enter");
  await press(new RegExp(`^${a.name} term`));
  await press("Make leader");
  await see(page, ".lab-events li", `${a.name} becomes the leader`);
  await press(new RegExp(`^${b.name} term`));
  await press("Slow disk");
  await see(page, `.lab-member[data-id="${b.node_id}"]`, "disk +250 ms");
  await press(new RegExp(`Cut the link between (${a.name} and ${b.name}|${b.name} and ${a.name})`));
  await press("Heal the link");
  await seeCount(page, CUT, 0);
  await press("Pause master");
  await see(page, `.lab-member[data-id="${b.node_id}"][data-role="paused"]`);
  assert.deepEqual(faults().map(({ kind }) => kind), ["slowSync", "pause"]);
  await press("Heal all");
  await until(() => faults().length === 0);

  const forms = ["member=1", "member=1&seconds=601", "member=99&seconds=1", `member=${b.node_id}&seconds=1`];
  assert.deepEqual(await Promise.all(forms.map((form) => post(page, `action=cut&${form}`))), [422, 422, 422, 204]);
  await see(page, ".lab-events li", `${b.name} is no longer cut off from the others`);
});

browserTest("a master that hangs is shown as unreachable until it returns", async (page) => {
  await page.goto("/lab");
  await seeCount(page, HEARTBEATS, 2);
  const pid = Number.parseInt(readFileSync(`${process.env.TRIERARCH_DATA_DIR}/run/pids/m1`, "utf8"));
  assert.ok(pid > 1);
  process.kill(pid, "SIGSTOP");
  try {
    await see(page, '.lab-member[data-role="unreachable"]', "m1");
    await see(page, ".lab-summary", /m[23] leads/);
  } finally {
    process.kill(pid, "SIGCONT");
  }
  await see(page, ".lab-events li", "m1 is back");
  await seeCount(page, HEARTBEATS, 2);
});

browserTest("a user without root or a cluster replays a lesson", async (page) => {
  await page.goto("/lab");
  await see(page, "#content", "No cluster is configured");
  await seeCount(page, ".lab-lesson", 10);
  await page.getByRole("link", { name: "A split vote" }).click();
  await see(page, ".lab-results", "Held");
  assert.doesNotMatch(await page.innerText(".lab-results"), /Did not hold/);
  await button(page, "Next event").press("Enter");
  await see(page, ".lab-caption", "delayed by 80 ms");
  await page.keyboard.press("ArrowLeft");
  await see(page, ".lab-caption", "The run begins");
  const candidacies = page.getByRole("button", { name: /becomes a candidate in term 2/ });
  await candidacies.last().click();
  await see(page, ".lab-summary", "m2 and m3 split the votes");
  await page.getByLabel("Speed").selectOption("4");
  await button(page, "Play").click();
  await see(page, ".lab-clock", "5.000 s");
  await see(page, ".lab-summary", /m[23] leads/);
  await page.getByRole("slider").fill("100");
  await see(page, ".lab-summary", "m1 leads term 1");
  await see(page, ".lab-clients", /\d+ served/);
  await assertAccessible(page);

  const first = await page.textContent("#lab-replay");
  await page.getByLabel("Seed").fill("7");
  await button(page, "Run").click();
  await page.waitForURL(/seed=7/);
  const seventh = await page.textContent("#lab-replay");
  assert.ok(seventh && seventh !== first, "another seed gives another run");
  const [download] = await Promise.all([page.waitForEvent("download"), page.getByText("Download").click()]);
  assert.ok(readFileSync(await download.path(), "utf8").includes(seventh), "the same seed gives the same run");
}, unprivilegedUser());

test("an exported replay works offline, on a narrow dark screen and without motion", async (context) => {
  const directory = temporaryDirectory();
  const [experiment, replay] = [join(directory, "crash.yaml"), join(directory, "crash.html")];
  const timeline = [{ at: "100ms", do: "kill", target: "leader" }];
  writeFileSync(experiment, JSON.stringify({ title: MARKUP, members: 5, duration: "1s", timeline }));
  trierarch("raft", "lab", "run", experiment, "--simulate", "--replay", replay);

  const viewport = { width: 360, height: 740 };
  const page = await browser.newPage({ offline: true, viewport, colorScheme: "dark", reducedMotion: "reduce" });
  context.after(() => page.close());
  page.setDefaultTimeout(TIMEOUT_MS);
  /** @type {string[]} */
  const requests = [];
  page.on("request", (request) => requests.push(request.url()));
  await page.goto(pathToFileURL(replay).href);
  await button(page, "Play").click();
  assert.equal(await page.evaluate(() => document.getAnimations().length), 0);
  await see(page, '.lab-member[data-role="down"]');
  await button(page, "Pause").click();
  await button(page, /becomes the leader/).click();
  await see(page, LEADER, /[34] of 5 votes/);
  assert.equal(await page.innerText("h1"), MARKUP);
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), viewport.width);
  assert.deepEqual(requests, [page.url()]);
  await assertAccessible(page);
});

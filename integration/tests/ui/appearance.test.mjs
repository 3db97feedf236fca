// Accessibility, themes, narrow screens and use by keyboard.

import assert from "node:assert/strict";

import { assertAccessible, browserTest, confirm, see, visit } from "./browser.mjs";
import { apply, deployment, kubectl, readyPod, site } from "./cluster.mjs";

apply("looks", ...site("gallery", 2), deployment("crashing", { script: "echo no database; exit 1" }));
kubectl("looks", "patch", "configmap/gallery", "-p", '{"data": {"greeting": "welcome"}}');
const pod = `/resources/pods/looks/${readyPod("looks", "gallery")}`;

/** The address of each kind of page, and an element that it has once it is complete. */
const PAGES = [
  ["/?namespace=looks", ".finding"],
  ["/workloads?namespace=looks", ".pod"],
  ["/events?namespace=looks&filter=gallery", "td"],
  ["/changes?namespace=looks", ".change"],
  ["/images", "td"],
  ["/backups", "#card-Claims"],
  ["/components", "[value=ask-crash]"],
  ["/resources?filter=apps", "td"],
  ["/resources/pods?namespace=looks", "td"],
  [pod, ".graph"],
  [`${pod}?tab=logs`, ".console"],
  [`${pod}?tab=terminal`, ".console span"],
  ["/resources/services/looks/gallery?tab=yaml", ".yaml"],
  ["/resources/configmaps/looks/gallery?tab=history", ".diff del"],
];

/** @param {import("./browser.mjs").Page} page */
async function assertUsable(page) {
  for (const [colorScheme, width] of /** @type {const} */ ([["dark", 360], ["light", 1360]])) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 860 });
    await assertAccessible(page);
    assert.equal(await page.evaluate("document.documentElement.scrollWidth"), width, page.url());
  }
}

browserTest("pages and dialogs have no accessibility findings, in light and wide or dark and narrow", async (page) => {
  for (const [address, selector] of PAGES) {
    await page.goto(address);
    await see(page, selector);
    await assertUsable(page);
  }
  for (const name of ["Edit", "Undo", "Delete"]) {
    await page.getByRole("button", { name }).click();
    await see(page, "#dialog form");
    await assertUsable(page);
    await confirm(page, "Cancel");
  }
  await page.click("#open-search");
  await see(page, "#results a");
  await assertUsable(page);
});

browserTest("an object is found and scaled by keyboard alone, and updates keep the focus", async (page) => {
  await visit(page, "/");
  await page.keyboard.type("/deploy gallery\n");
  await see(page, "#scale");
  await page.keyboard.press("Tab");
  await page.keyboard.press("Tab");
  await page.keyboard.press("Enter");
  await see(page, "#dialog input:focus");
  await page.keyboard.press("ArrowUp");
  await page.keyboard.press("Enter");
  await see(page, ".badge", "3 of 3 ready");
  await see(page, "#scale:focus");
  await page.goBack();
  await see(page, "h1", "Overview");
});

browserTest("the chosen theme survives a reload", async (page) => {
  await visit(page, "/resources/namespaces");
  const background = () => page.evaluate("getComputedStyle(document.body).backgroundColor");
  const light = await background();
  await page.click("#theme");
  await page.reload();
  assert.notEqual(await background(), light);
});

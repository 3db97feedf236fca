// Makes the README's screenshots. If TRIERARCH_UI_SCREENSHOTS names a directory, it instead gets a picture of each
// main page in both themes and at two widths. docs/contributing/documents.md has the command.

import { join } from "node:path";

import { browserTest, see } from "./browser.mjs";
import { apply, deployment, kubectl, readyPod, site } from "./cluster.mjs";

const directory = process.env.TRIERARCH_UI_SCREENSHOTS;
const container = { resources: { limits: { cpu: "300m", memory: "64Mi" } }, env: [{ name: "QUEUE", value: "orders" }] };
const busy = deployment("worker", { script: "echo started; while :; do :; done", container });
const broken = deployment("mailer", { container: { image: "shpo:1" } });
apply("shop", ...site("storefront", 4), ...site("catalogue", 3), ...site("checkout", 2), busy, broken);
for (const name of ["storefront", "catalogue", "checkout"]) readyPod("shop", name);
const pod = `/resources/pods/shop/${readyPod("shop", "worker")}`;
kubectl("shop", "patch", "service/checkout", "-p", '{"spec": {"selector": {"app": "chekout"}}}');

/** The name and address of each page, and an element that it has once it is complete. */
const PAGES = [
  ["overview", "/", ".finding"],
  ["workloads", "/workloads", ".reason:has-text('shpo')"],
  ["events", "/events", "td"],
  ["changes", "/changes", "main :text('checkout')"],
  ["images", "/images", "td"],
  ["pods", "/resources/pods", "td"],
  ["ingresses", "/resources/ingresses", ".site"],
  ["pod", pod, ".graph"],
  ["logs", `${pod}?tab=logs`, ".console:has-text('started')"],
  ["deployment", "/resources/deployments/shop/storefront", ".flow"],
  ["service", "/resources/services/shop/checkout", ".finding"],
  ["history", "/resources/services/shop/checkout?tab=history", ".diff"],
  ["ingress", "/resources/ingresses/shop/storefront", ".flow"],
  ["node", "/resources/nodes/n1", ".graph"],
  ["lab", "/lab", "h1"],
];
const LOOKS = /** @type {const} */ ([["light", 1360], ["dark", 1360], ["light", 390], ["dark", 390]]);

if (directory) {
  for (const [name, address, selector] of PAGES) {
    browserTest(name, async (page) => {
      await page.goto(address);
      await see(page, selector);
      await page.locator(".empty", { hasText: "Loading…" }).first().waitFor({ state: "detached" });
      for (const [colorScheme, width] of LOOKS) {
        await page.emulateMedia({ colorScheme });
        await page.setViewportSize({ width, height: 860 });
        const path = join(directory, `${name}-${colorScheme}-${width}.png`);
        await page.screenshot({ path, fullPage: true, animations: "disabled" });
      }
    });
  }
} else {
  browserTest("the overview", async (page) => {
    await page.setViewportSize({ width: 1280, height: 800 });
    await page.goto("/");
    await see(page, ".finding", "shpo:1");
    await page.locator(".finding summary", { hasText: "chekout" }).click();
    await page.mouse.move(0, 0);
    await see(page, "#card-Nodes", /\d{3}m of/);
    await page.screenshot({ path: "docs/images/overview.png" });
  });

  browserTest("the lab", async (page) => {
    await page.setViewportSize({ width: 1280, height: 836 });
    await page.emulateMedia({ colorScheme: "dark" });
    await page.goto("/lab/lessons/05-partitioned-leader");
    await page.getByRole("button", { name: /follows m\d in term 2/ }).first().click();
    await page.evaluate("scrollTo(0, 0)");
    await page.screenshot({ path: "docs/images/lab.png", animations: "disabled" });
  });
}

// Starts Chromium, sends requests to Services, and checks accessibility with axe.

import axe from "axe-core";
import assert from "node:assert/strict";
import { get } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { type Browser, chromium, type Page } from "playwright-core";
import { INGRESS_PORT, TIMEOUT_MS } from "./cluster";

export function launch(): Promise<Browser> {
    return chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium" });
}

/** A page in a browser profile of its own. With $ASSETS, the script and the styles come from that directory. */
export async function newPage(browser: Browser, height = 900): Promise<Page> {
    const context = await browser.newContext({ viewport: { width: 1440, height }, ignoreHTTPSErrors: true });
    context.setDefaultTimeout(TIMEOUT_MS);
    const assets = process.env.ASSETS;
    if (assets)
        await context.route("**/ui/app.*", (route) =>
            route.fulfill({ path: `${assets}/${route.request().url().split("/").pop()}` }),
        );
    return context.newPage();
}

/** Opens a view, such as `map?ns=shop`, and waits until it has loaded. */
export async function visit(page: Page, view: string): Promise<void> {
    await page.goto(`${page.url().split("#")[0]}#/${view}`);
    await settled(page);
}

export async function settled(page: Page): Promise<void> {
    await page.locator("h1").waitFor();
    await page.locator(".loading").first().waitFor({ state: "detached" });
}

export async function assertAccessible(page: Page): Promise<void> {
    await page.evaluate(axe.source);
    const { violations } = await page.evaluate<axe.AxeResults>("axe.run({ preload: false })");
    const found = violations.flatMap(({ id, nodes }) =>
        nodes.map(({ html, failureSummary }) => `${id}: ${html} ${failureSummary}`),
    );
    assert.deepEqual(found, [], `accessibility of ${page.url()}`);
}

/** The status of a request to `SERVICE.NAMESPACE`, or 0. */
export function call(service: string, path: string): Promise<number> {
    return new Promise((done) => {
        const options = { host: "127.0.0.1", port: INGRESS_PORT, path, headers: { host: `${service}.localhost` } };
        get(options, (response) => done(response.resume().statusCode ?? 0)).on("error", () => done(0));
    });
}

/** Repeats a request, with a pause that varies slowly, until the returned function is called. */
export function load(service: string, path: string, pauseMs: number): () => void {
    let isRunning = true;
    void (async () => {
        while (isRunning) {
            await call(service, path);
            await sleep(pauseMs * (1 + 0.4 * Math.sin(Date.now() / 7000)));
        }
    })();
    return () => (isRunning = false);
}

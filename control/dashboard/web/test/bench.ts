// Measures the page's size, and its first view with 100 and with 10,000 pods.

import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { gzipSync } from "node:zlib";
import type { Page } from "playwright-core";
import { launch, newPage, settled } from "./browser";
import { application, Cluster, HELLO, runScript } from "./cluster";

const [FEW, MANY, LOADS] = process.env.SMOKE ? [2, 20, 1] : [100, 10_000, 5];

function median(values: number[]): number {
    return values.toSorted((one, other) => one - other)[Math.floor(values.length / 2)] ?? NaN;
}

/** Milliseconds from the start of navigation to the frame after the one that shows the pods. */
async function firstView(page: Page, view: string, selector: string): Promise<number[]> {
    const base = page.url().split("#")[0];
    const times: number[] = [];
    for (let load = 0; load < LOADS; load++) {
        await page.goto("about:blank");
        await page.goto(`${base}#/${view}`, { waitUntil: "commit" });
        const measure = async (selector: string): Promise<number> => {
            while (!/\d/.test(document.querySelector(selector)?.textContent ?? ""))
                await new Promise(requestAnimationFrame);
            await new Promise(requestAnimationFrame);
            return performance.now();
        };
        times.push(await page.evaluate(measure, selector));
    }
    return times;
}

async function firstViews(page: Page): Promise<{ overview: number; map: number }> {
    const overview = await firstView(page, "overview", '[aria-label="Pods ready"] strong');
    const map = await firstView(page, "map", ".node:has(canvas) .subtle");
    return { overview: median(overview), map: median(map) };
}

function row(name: string, value: number, unit: string, baseline?: number): void {
    const text = (amount: number): string => `${Number(amount.toPrecision(3))} ${unit}`;
    const compared = baseline ? [`${text(baseline)} (${FEW} pods)`, (value / baseline).toFixed(2)] : ["", ""];
    console.log(`| ${[name, text(value), ...compared].join(" | ")} |`);
}

runScript(async () => {
    const cluster = new Cluster();
    const directory = join(cluster.directory, "dev");
    const banner = JSON.parse(
        await cluster.spawn("dev", ["dev", "-o", "json", "--docker", "none", "--data-dir", directory]),
    );
    cluster.kubeconfig = banner.kubeconfig;
    await cluster.run(["push", HELLO, "hello:v1"]);
    const page = await newPage(await launch());
    await page.goto(banner.dashboard);
    await settled(page);

    async function scaleTo(pods: number): Promise<void> {
        await page.goto(`${page.url().split("#")[0]}#/artifacts`);
        await cluster.apply(...application("default", "hello", "hello:v1", pods));
        await cluster.ready("default", "hello", pods, 150_000);
    }
    await scaleTo(FEW);
    const few = await firstViews(page);
    await scaleTo(MANY);
    const many = await firstViews(page);

    const files = readdirSync("../assets").map((name) => gzipSync(readFileSync(`../assets/${name}`)).length);
    console.log("| Measurement | Isopod | Baseline | Ratio |\n| --- | --- | --- | --- |");
    row("All files of the page, compressed", files.reduce((sum, bytes) => sum + bytes) / 1000, "KB");
    row("First view of the overview, median", many.overview, "ms", few.overview);
    row("First view of the map, median", many.map, "ms", few.map);
});

// Measures the page's size, its first view with 100 and with 10,000 pods, scrolling, and the history's memory.

import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { gzipSync } from "node:zlib";
import type { Page } from "playwright-core";
import { call, launch, newPage, settled } from "./browser";
import { application, Cluster, HELLO, runScript, until } from "./cluster";

const [FEW, MANY, LOADS, SERVICES] = process.env.SMOKE ? [2, 20, 1, 2] : [100, 10_000, 5, 100];
const SCROLLED_FRAMES = 180;

function quantile(values: number[], share: number): number {
    return values.toSorted((one, other) => one - other)[Math.floor(share * values.length)] ?? NaN;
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

async function firstViews(page: Page): Promise<{ cold: number; overview: number; map: number }> {
    const overview = await firstView(page, "overview", '[aria-label="Pods ready"] strong');
    const map = await firstView(page, "map", ".node:has(canvas) .subtle");
    return { cold: overview[0] ?? NaN, overview: quantile(overview, 0.5), map: quantile(map, 0.5) };
}

async function frameTimes(frames: number): Promise<number[]> {
    const times: number[] = [];
    for (let last = await new Promise(requestAnimationFrame); times.length < frames;) {
        scrollBy(0, times.length % 60 < 30 ? 30 : -30);
        const now = await new Promise(requestAnimationFrame);
        times.push(now - last);
        last = now;
    }
    return times;
}

/** Sends requests to more Services, and returns what the member's history then holds. */
async function historyBytes(cluster: Cluster, page: Page): Promise<number> {
    const names = [...Array(SERVICES).keys()].map((number) => `service-${number}`);
    await cluster.apply(...names.flatMap((name) => application("default", name, "hello:v1", 1)));
    const read = async (): Promise<{ edges: unknown[]; memoryBytes: number }> => {
        const headers = { Authorization: `Bearer ${localStorage.getItem("isopod.token")}` };
        return (await fetch("/isopod/v1/dashboard/traffic", { headers })).json();
    };
    return until("every Service has history", async () => {
        await Promise.all(names.map((name) => call(`${name}.default`, "/")));
        const { edges, memoryBytes } = await page.evaluate(read);
        return edges.length === SERVICES ? memoryBytes : undefined;
    });
}

function row(name: string, value: number, unit: string, aim?: number, baseline?: number): void {
    const text = (amount: number): string => `${Number(amount.toPrecision(3))} ${unit}`;
    const compared = baseline ? [`${text(baseline)} (${FEW} pods)`, `${(value / baseline).toFixed(2)}×`] : ["", ""];
    const verdict =
        aim && `≤ ${baseline ? `${aim}×` : text(aim)}: ${value <= aim * (baseline ?? 1) ? "met" : "missed"}`;
    console.log(`| ${[name, text(value), ...compared, verdict ?? ""].join(" | ")} |`);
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
    const history = await historyBytes(cluster, page);
    await cluster.run(["delete", "deployment", ...[...Array(SERVICES).keys()].map((number) => `service-${number}`)]);

    async function scaleTo(pods: number): Promise<void> {
        await page.goto(`${page.url().split("#")[0]}#/artifacts`);
        await cluster.apply(...application("default", "hello", "hello:v1", pods));
        await cluster.ready("default", "hello", pods, 150_000);
    }
    await scaleTo(FEW);
    const few = await firstViews(page);
    await scaleTo(MANY);
    const many = await firstViews(page);
    const frames = await page.evaluate(frameTimes, SCROLLED_FRAMES);

    const files = readdirSync("../assets").map((name) => gzipSync(readFileSync(`../assets/${name}`)).length);
    console.log("| Measurement | Isopod | Baseline | Ratio | Aim |\n| --- | --- | --- | --- | --- |");
    row("All files of the page, compressed", files.reduce((sum, bytes) => sum + bytes) / 1000, "KB", 300);
    row("First view of the overview, no pod summaries cached", many.cold, "ms", 3, few.cold);
    row("First view of the overview, median", many.overview, "ms", 3, few.overview);
    row("First view of the map, median", many.map, "ms", 3, few.map);
    row("Frame time while the map scrolls, p95", quantile(frames, 0.95), "ms", 34);
    row(`Traffic history after the first sample of ${SERVICES} Services`, history / 1024, "KiB");
});

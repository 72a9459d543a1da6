// Drives the dashboard in Chromium against three members and two nodes. The steps build on each other.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { Browser, Locator, Page } from "playwright-core";
import { assertAccessible, call, launch, load, newPage, settled, visit } from "./browser";
import { application, BATCH, Cluster, HELLO, INGRESS_PORT, namespace, runScript, UNRULY, until } from "./cluster";

const MARKUP = `<img src=x onerror="alert(1)"><script>alert(2)</script>`;
const SECRET = "correct-horse";

interface Scene {
    cluster: Cluster;
    browser: Browser;
    page: Page;
    link: string;
}

function button(scope: Page | Locator, name: string): Locator {
    return scope.getByRole("button", { name, exact: true });
}

async function see(scope: Page | Locator, text: string | RegExp): Promise<void> {
    await scope.getByText(text).first().waitFor();
}

async function confirm(page: Page, verb: string): Promise<void> {
    await button(page.getByRole("dialog"), verb).click();
    await page.getByRole("dialog").waitFor({ state: "detached" });
}

async function drop(page: Page, name: string, content: Buffer): Promise<void> {
    const dispatch = ([name, base64]: string[]): void => {
        const dataTransfer = new DataTransfer();
        dataTransfer.items.add(
            new File([Uint8Array.from(atob(base64 ?? ""), (byte) => byte.charCodeAt(0))], name ?? ""),
        );
        dispatchEvent(new DragEvent("drop", { dataTransfer }));
    };
    await page.evaluate(dispatch, [name, content.toString("base64")]);
}

async function aLinkSignsInOneBrowser({ page, browser, link }: Scene): Promise<void> {
    await page.goto(link);
    await see(page.getByRole("group", { name: "Health" }), "Healthy");
    await see(page.getByRole("region", { name: "Members" }), "Leader");
    assert.ok(!page.url().includes("code"));
    const other = await newPage(browser);
    await other.goto(link);
    await see(other, "this link has expired or was already used");
    await assertAccessible(other);
    await other.context().close();
}

async function deployScaleAndRollBack({ page, cluster }: Scene): Promise<void> {
    await page.keyboard.type("ga");
    await see(page, "No applications yet");
    await drop(page, "notes.wasm", Buffer.from("not a module"));
    await see(page, "this file is not WebAssembly");
    await page.keyboard.press("Escape");
    await page.getByRole("dialog").waitFor({ state: "detached" });

    await drop(page, "Web.wasm", readFileSync(HELLO));
    await see(page, "and a Service on port 80");
    await assertAccessible(page);
    await confirm(page, "Deploy");
    await see(page, "deployment/web has 1 of 1 pod ready.");
    await see(page, `http://web.default.localhost:${INGRESS_PORT}`);
    await until("the Service responds", async () => (await call("web.default", "/")) === 200);

    await button(page, "Scale").click();
    await page.getByRole("spinbutton").fill("2");
    await confirm(page, "Scale");
    await see(page, "2 of 2 ready");

    await drop(page, "web.wasm", readFileSync(UNRULY));
    await confirm(page, "Update");
    await until("the new version runs", async () => (await call("web.default", "/trap")) === 500);
    await page.getByRole("link", { name: "History" }).click();
    await button(page, "Roll back to revision 1").click();
    await confirm(page, "Roll back");
    await button(page, "Roll back to revision 2").waitFor();
    await cluster.ready("default", "web", 2);
    await until("the old version runs", async () => (await call("web.default", "/trap")) === 200);
    await button(page, "Restart").click();
    await confirm(page, "Restart");
    await button(page, "Roll back to revision 3").waitFor();
    await assertAccessible(page);
}

async function logsTrapsAndMarkup({ page, cluster }: Scene): Promise<void> {
    await cluster.run(["push", UNRULY, "unruly:v1"]);
    const env = [
        { name: "TITLE", value: MARKUP },
        { name: "DB_PASSWORD", value: `${SECRET}-literal` },
        { name: "API_KEY", valueFrom: { secretKeyRef: { name: "keys", key: "api" } } },
    ];
    const involvedObject = { kind: "Deployment", name: "api", namespace: "shop" };
    await cluster.apply(
        namespace("shop"),
        {
            apiVersion: "v1",
            kind: "Secret",
            metadata: { name: "keys", namespace: "shop" },
            stringData: { api: SECRET },
        },
        {
            apiVersion: "v1",
            kind: "Event",
            metadata: { name: "markup", namespace: "shop" },
            involvedObject,
            type: "Warning",
            reason: "<b>x</b>",
            message: MARKUP,
        },
        ...application(
            "shop",
            "api",
            "unruly:v1",
            2,
            { env },
            { note: MARKUP, "isopod.dev/key-value-stores": "carts" },
        ),
        ...application("shop", "broken", "missing:v1", 1),
    );
    await cluster.ready("shop", "api", 2);
    await visit(page, "applications/shop/deployment/api/logs");
    await until("a pod logs", async () => (await call("api.shop", "/log")) === 200);
    await see(page.getByRole("log"), "to stdout");
    await call("api.shop", "/trap");
    await see(page.getByRole("log"), "wasm trap");
    await assertAccessible(page);
    await page.getByRole("link", { name: "Traps" }).click();
    await see(page.locator(".trap pre"), /wasm trap[^]*0:/);
    for (const tab of ["events", "grants", "yaml"]) {
        await visit(page, `applications/shop/deployment/api/${tab}`);
        await see(page, MARKUP);
        assert.equal(await page.locator("main img, main script").count(), 0);
        assert.ok(!(await page.content()).includes(SECRET), tab);
        await assertAccessible(page);
    }
    await visit(page, "applications/shop/deployment/api/grants");
    await see(page, "carts");
    await see(page, "wasi:http/outgoing-handler");
    await button(page, "Reveal API_KEY").click();
    await see(page, SECRET);
    await visit(page, "applications/shop/deployment/broken");
    await see(page, "Try: check the image name");
}

async function everyPageShowsTheCluster({ page }: Scene): Promise<void> {
    const stop = [load("api.shop", "/fetch?web.default/", 100), load("api.shop", "/trap", 500)];
    await visit(page, "map");
    await page.getByRole("img", { name: /^api to web: [\d.]+\/s, p95/ }).waitFor();
    await page.getByRole("img", { name: /^Ingress to api: .*% errors/ }).waitFor();
    for (const [view, text] of [
        ["map", /Failing\s+1/],
        ["overview", "1 pod failing"],
        ["applications", "Unavailable"],
        ["applications/shop/deployment/api", "p99"],
        ["artifacts", "shop/api"],
        ["failover", "Node node-2 is ready"],
    ] as const) {
        await visit(page, view);
        await see(page, text);
        await assertAccessible(page);
        await button(page, "Dark theme").click();
        await assertAccessible(page);
    }
    stop.forEach((end) => end());

    await visit(page, "applications");
    await page.keyboard.type("/broken");
    await page.getByRole("link", { name: "web", exact: true }).waitFor({ state: "detached" });
    await page.reload();
    await page.getByRole("link", { name: "broken", exact: true }).waitFor();
    assert.equal(await page.getByRole("searchbox").inputValue(), "broken");

    await visit(page, "map?q=broken");
    await page.getByRole("application").focus();
    await see(page, /shop\/broken-\S+ · Failing/);
    await page.keyboard.press("Enter");
    await page.getByRole("link", { name: "deployment/broken" }).click();
    await see(page, "Deployment in shop");
    await button(page, "Delete").click();
    await confirm(page, "Delete");
    await visit(page, "applications/shop/deployment/broken");
    await see(page, "Not found");
}

async function statefulSetsDaemonSetsAndJobs({ page, cluster }: Scene): Promise<void> {
    await cluster.run(["push", BATCH, "batch:v1"]);
    const set = (kind: string, name: string): object => ({
        apiVersion: "apps/v1",
        kind,
        metadata: { name, namespace: "kinds" },
        spec: {
            selector: { matchLabels: { app: name } },
            template: {
                metadata: { labels: { app: name } },
                spec: { containers: [{ name, image: "registry.local/unruly:v1" }] },
            },
        },
    });
    const job = (name: string, suspend: boolean): object => ({
        apiVersion: "batch/v1",
        kind: "Job",
        metadata: { name, namespace: "kinds" },
        spec: {
            suspend,
            template: { spec: { restartPolicy: "Never", containers: [{ name, image: "registry.local/batch:v1" }] } },
        },
    });
    await cluster.apply(
        namespace("kinds"),
        set("StatefulSet", "store"),
        set("DaemonSet", "agent"),
        job("count", false),
        job("later", true),
    );

    await visit(page, "applications/kinds/statefulset/store");
    await button(page, "Scale").click();
    await page.getByRole("spinbutton").fill("2");
    await confirm(page, "Scale");
    for (const view of ["statefulset/store", "daemonset/agent"]) {
        await visit(page, `applications/kinds/${view}`);
        await see(page.getByRole("heading", { level: 1 }), view.split("/")[1] ?? "");
        await see(page, "2 of 2 ready");
        await page.getByRole("link", { name: "History" }).click();
        await button(page, "Restart").click();
        await confirm(page, "Restart");
        await button(page, "Roll back to revision 1").click();
        await confirm(page, "Roll back");
        await button(page, "Roll back to revision 2").waitFor();
    }

    await visit(page, "applications/kinds/job/later");
    await see(page.getByRole("heading", { level: 1 }), "Suspended");
    await visit(page, "applications/kinds/job/count");
    await see(page, "1 of 1 completed");
    await assertAccessible(page);
    await page.getByRole("link", { name: "Logs" }).click();
    await see(page.getByRole("log"), "step 3 of 3");
    await cluster.run(["delete", "namespace/kinds"]);
}

async function aTenantSeesOnlyItsNamespace({ cluster, browser }: Scene): Promise<void> {
    const kubeconfig = join(cluster.directory, "acme.kubeconfig");
    writeFileSync(kubeconfig, await cluster.run(["tenant", "create", "acme"]));
    const page = await newPage(browser);
    await page.goto(await cluster.dashboard("tenant", kubeconfig));
    await settled(page);
    assert.deepEqual(await page.getByRole("option").allTextContents(), ["acme"]);
    assert.equal(await page.getByRole("region", { name: /Members|Nodes/ }).count(), 0);
    await drop(page, "site.wasm", readFileSync(HELLO));
    await confirm(page, "Deploy");
    await see(page, "deployment/site has 1 of 1 pod ready.");
    for (const view of ["overview", "map", "applications", "failover", "artifacts"]) {
        await visit(page, view);
        assert.doesNotMatch(
            await page.locator("main").innerText(),
            /shop|unruly|do not have access|Failed to load/,
            view,
        );
    }
    await see(page, "acme/site");
    await visit(page, "applications?ns=shop");
    await see(page, "You do not have access");
    await button(page, "Sign out").click();
    await see(page, "Sign in to Isopod");
    await page.context().close();
}

async function aMemberTakesATokenAndPodPagesGetNoSession({ cluster, browser, page: signedIn }: Scene): Promise<void> {
    const token = /(ey[\w-]+\.[\w-]+\.[\w-]+)/.exec(
        readFileSync(join(cluster.directory, "acme.kubeconfig"), "utf8"),
    )?.[1];
    const page = await newPage(browser);
    await page.goto("https://127.0.0.1:6453/ui");
    await page.getByLabel("Or paste a bearer token").fill(token ?? "");
    await button(page, "Sign in").click();
    await see(page, "Namespace acme");

    const metadata = { name: "public", namespace: "default" };
    const rbac = { apiVersion: "rbac.authorization.k8s.io/v1", metadata };
    await cluster.apply(
        { ...rbac, kind: "Role", rules: [{ apiGroups: [""], resources: ["services/proxy"], verbs: ["get"] }] },
        {
            ...rbac,
            kind: "RoleBinding",
            roleRef: { kind: "Role", name: "public" },
            subjects: [{ kind: "User", name: "system:anonymous" }],
        },
    );
    await page.goto("https://127.0.0.1:6453/api/v1/namespaces/default/services/web:80/proxy/");
    await see(page, "Hello from");
    await assert.rejects(page.evaluate("sessionStorage.length"), /sandboxed/);
    await page.context().close();

    const pod = await signedIn.context().newPage();
    await pod.goto(`http://web.default.localhost:${INGRESS_PORT}/`);
    assert.deepEqual(await pod.evaluate("[localStorage.length, document.cookie]"), [0, ""]);
    const url = new URL("/api/v1/pods", signedIn.url()).href;
    await assert.rejects(
        pod.evaluate((url) => fetch(url, { credentials: "include" }), url),
        /Failed to fetch/,
    );
    await pod.close();
}

async function thePageSurvivesFailovers({ cluster, page }: Scene): Promise<void> {
    await visit(page, "failover");
    cluster.signal("gateway", "SIGSTOP");
    await see(page.getByRole("alert"), "is not live");
    cluster.signal("gateway", "SIGCONT");
    await page.getByRole("alert").first().waitFor({ state: "detached" });

    // The gateway must be connected to the leader, whichever member that is by now.
    const leader = (await cluster.members()).find((member) => member.leader)?.name ?? "";
    await page.goto(await cluster.dashboard("leader's gateway", cluster.kubeconfigOf(leader)));
    await settled(page);
    await visit(page, "failover");
    cluster.signal(leader, "SIGKILL");
    await see(page, new RegExp(`was elected leader in term \\d+, replacing ${leader}`));
    cluster.signal("node-2", "SIGKILL");
    await see(page, "Node node-2 is not ready");
    await see(page, /of \S+ replaced [\d.]+ s after node-2 was marked as lost/);
    await visit(page, "overview");
    await see(page, "1 member unhealthy, 1 node not ready");
    await see(page.getByRole("status"), "Live");
}

/** The report is that of a drill which the Rust test has run. */
async function aDrillReportNeedsNoServer({ page }: Scene, file: string): Promise<void> {
    await page.goto(`file://${file}`);
    await see(page, "Failover drill");
    await see(page, "was elected leader");
    await see(page, /replaced [\d.]+ s after/);
    await page.locator(".chart canvas").first().waitFor();
    await assertAccessible(page);
}

runScript(async () => {
    const [cluster, browser] = await Promise.all([Cluster.start(3, 2), launch()]);
    const scene = { cluster, browser, page: await newPage(browser), link: await cluster.dashboard("gateway") };
    const errors: string[] = [];
    scene.page.on("pageerror", (error) => errors.push(String(error.stack)));
    scene.page.on(
        "console",
        (message) => /Content Security|Trusted/.test(message.text()) && errors.push(message.text()),
    );
    const report = process.argv[2];
    for (const step of [
        aLinkSignsInOneBrowser,
        deployScaleAndRollBack,
        logsTrapsAndMarkup,
        everyPageShowsTheCluster,
        statefulSetsDaemonSetsAndJobs,
        aTenantSeesOnlyItsNamespace,
        aMemberTakesATokenAndPodPagesGetNoSession,
        thePageSurvivesFailovers,
        ...(report ? [aDrillReportNeedsNoServer] : []),
    ]) {
        const started = Date.now();
        await step(scene, report ?? "").catch(async (error: unknown) => {
            for (const page of browser.contexts().flatMap((context) => context.pages())) {
                console.error(`== ${page.url()}\n${await page.locator("body").innerText()}`);
            }
            console.error(errors);
            throw error;
        });
        assert.deepEqual(errors, []);
        console.log(`ok ${step.name} (${Date.now() - started} ms)`);
    }
});

// Saves every page of an example cluster in both themes, as DIRECTORY/VIEW-THEME.png, and dashboard.png for the docs.

import { setTimeout as sleep } from "node:timers/promises";
import { launch, load, newPage, settled, visit } from "./browser";
import { application, Cluster, HELLO, namespace, runScript, UNRULY } from "./cluster";

const CHECKOUT = "applications/shop/deployment/checkout";
const VIEWS = [
    "overview",
    "map",
    "applications",
    "artifacts",
    CHECKOUT,
    ...["logs", "history", "traps", "grants", "yaml"].map((tab) => `${CHECKOUT}/${tab}`),
];

async function deployShop(cluster: Cluster): Promise<void> {
    for (const image of ["storefront:v2.4.0", "catalog:v1.9.2", "checkout:v3.0.0", "checkout:v3.1.0"])
        await cluster.run(["push", UNRULY, image]);
    for (const image of ["inventory:v1.2.0", "payments:v5.0.3", "docs:2026.12"])
        await cluster.run(["push", HELLO, image]);
    const env = [
        { name: "CURRENCY", value: "EUR" },
        { name: "PAYMENTS_TOKEN", value: "example" },
    ];
    const checkout = (tag: string): object[] =>
        application(
            "shop",
            "checkout",
            `checkout:${tag}`,
            6,
            { env, resources: { limits: { memory: "64Mi" } } },
            { "isopod.dev/key-value-stores": "carts,orders", "isopod.dev/egress": "tax.example.com:443" },
        );
    await cluster.apply(namespace("shop"), namespace("site"), ...checkout("v3.0.0"));
    await cluster.apply(
        ...application("shop", "storefront", "storefront:v2.4.0", 24),
        ...application("shop", "catalog", "catalog:v1.9.2", 18),
        ...application("shop", "inventory", "inventory:v1.2.0", 12),
        ...application("shop", "payments", "payments:v5.0.3", 6),
        ...application("shop", "reviews", "reviews:v0.3.0", 2),
        ...application("site", "docs", "docs:2026.12", 12),
        ...application("site", "search", "docs:2026.12", 1, { resources: { requests: { cpu: "64" } } }),
        ...checkout("v3.1.0"),
    );
    await cluster.ready("shop", "checkout", 6);
    await cluster.ready("shop", "storefront", 24);
}

runScript(async () => {
    const cluster = await Cluster.start(3, 4);
    await deployShop(cluster);
    load("storefront.shop", "/fetch?catalog/fetch?inventory/", 60);
    load("storefront.shop", "/fetch?checkout/fetch?payments/", 200);
    load("storefront.shop", "/fetch?checkout/fetch?inventory/", 400);
    load("storefront.shop", "/fetch?checkout/log", 900);
    load("storefront.shop", "/fetch?checkout/trap", 3500);
    load("docs.site", "/", 150);
    await sleep(30_000);
    const page = await newPage(await launch(), 860);
    await page.goto(await cluster.dashboard("gateway", cluster.kubeconfigOf("member-3")));
    page.on("pageerror", console.error);
    await settled(page);
    async function save(view: string): Promise<void> {
        await visit(page, view);
        for (const colorScheme of ["light", "dark"] as const) {
            await page.emulateMedia({ colorScheme });
            await sleep(colorScheme === "light" ? 700 : 200);
            await page.screenshot({
                path: `${process.argv[2]}/${view.split("/").pop()}-${colorScheme}.png`,
                fullPage: true,
            });
        }
    }
    await visit(page, "map");
    await sleep(4000);
    await page.screenshot({ path: `${process.argv[2]}/dashboard.png`, clip: { x: 0, y: 0, width: 1440, height: 700 } });
    for (const view of VIEWS) await save(view);
    cluster.signal("member-1", "SIGKILL");
    await sleep(4000);
    cluster.signal("node-4", "SIGKILL");
    await sleep(12_000);
    await save("failover");
});

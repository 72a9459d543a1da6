// Starts clusters of real `isopod` processes. `task` runs this in namespaces, so ports are free and nothing outlives it.

import { type ChildProcess, execFile, spawn } from "node:child_process";
import { mkdtempSync, openSync, readFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

const BINARY = process.env.ISOPOD_BIN ?? "isopod";
export const TIMEOUT_MS = 90_000;
export const INGRESS_PORT = 8080;
export const HELLO = resolve("../../../samples/hello/hello.wasm");
export const BATCH = resolve("../../../samples/batch-core/batch-core.wasm");
export const UNRULY = resolve("../../../tests/guests/unruly/unruly.wasm");

/** Polls until `check` returns something truthy. Its errors count as "not yet". */
export async function until<T>(what: string, check: () => Promise<T>, timeoutMs = TIMEOUT_MS): Promise<NonNullable<T>> {
    let cause: unknown;
    for (const deadline = Date.now() + timeoutMs; Date.now() < deadline; await sleep(200)) {
        const value = await check().catch((error: unknown) => void (cause = error));
        if (value) return value;
    }
    throw new Error(`timed out waiting until ${what}`, { cause });
}

export class Cluster {
    readonly directory = mkdtempSync(join(tmpdir(), "cluster-"));
    readonly processes = new Map<string, ChildProcess>();
    kubeconfig = this.kubeconfigOf("member-1");

    /** Member N has its API on port 6443 + 10 × (N - 1). The first node serves `*.localhost`. */
    static async start(members: number, nodes: number): Promise<Cluster> {
        const cluster = new Cluster();
        const addresses = [...Array(members).keys()].map((index) => `127.0.0.1:${6443 + 10 * index}`);
        for (const [index, address] of addresses.entries()) {
            const joining = index ? ["--join", "127.0.0.1:6443", "--token", await cluster.token("server")] : ["--init"];
            const listen = ["--listen", address, "--peer-listen", `127.0.0.1:${6444 + 10 * index}`];
            await cluster.launch(`member-${index + 1}`, "server", ...listen, ...joining);
            await until(
                "the member votes",
                async () => (await cluster.members()).filter(({ role }) => role === "voter").length > index,
            );
        }
        for (let number = 1; number <= nodes; number++) {
            const ingress = number === 1 ? ["--ingress", `127.0.0.1:${INGRESS_PORT}`] : [];
            const joining = [
                "--eviction-hard",
                "nodefs.available<100Mi",
                "--server",
                addresses.join(),
                "--token",
                await cluster.token("node"),
            ];
            await cluster.launch(
                `node-${number}`,
                "node",
                "--docker",
                "none",
                "--pod-cidr",
                `127.42.${16 * number}.0/20`,
                ...joining,
                ...ingress,
            );
        }
        return cluster;
    }

    kubeconfigOf(member: string): string {
        return join(this.directory, member, "admin.kubeconfig");
    }

    private async token(role: string): Promise<string> {
        return JSON.parse(await this.run(["token", "create", "--role", role, "-o", "json"])).token;
    }

    private async launch(name: string, ...args: string[]): Promise<void> {
        await this.spawn(name, [...args, "--name", name, "--data-dir", join(this.directory, name), "-o", "json"]);
    }

    /** Starts a command that keeps running, and returns its first line. */
    async spawn(name: string, args: string[]): Promise<string> {
        const log = join(this.directory, `${name}.log`);
        const child = spawn(BINARY, args, { stdio: ["ignore", "pipe", openSync(log, "a")] });
        this.processes.set(name, child);
        if (child.stdout) for await (const line of createInterface(child.stdout)) return line;
        throw new Error(`${name} did not start: ${readFileSync(log, "utf8")}`);
    }

    /** Runs a command to its end and returns its output. */
    run(args: string[], input = ""): Promise<string> {
        const options = { env: { ...process.env, KUBECONFIG: this.kubeconfig }, maxBuffer: 2 ** 28 };
        return new Promise((succeed, fail) => {
            execFile(BINARY, args, options, (error, output) => (error ? fail(error) : succeed(output))).stdin?.end(
                input || undefined,
            );
        });
    }

    async apply(...items: object[]): Promise<void> {
        await this.run(["apply", "-f", "-"], JSON.stringify({ apiVersion: "v1", kind: "List", items }));
    }

    async members(): Promise<{ name: string; role: string; leader: boolean }[]> {
        return JSON.parse(await this.run(["member", "list", "-o", "json"])).members;
    }

    async ready(namespace: string, name: string, replicas: number, timeoutMs?: number): Promise<void> {
        const isReady = async (): Promise<boolean> => {
            const { status } = JSON.parse(await this.run(["get", `deployment/${name}`, "-n", namespace, "-o", "json"]));
            return [status.replicas, status.readyReplicas, status.updatedReplicas].every((count) => count === replicas);
        };
        await until(`${name} has ${replicas} ready pods`, isReady, timeoutMs);
    }

    /** Starts `isopod dashboard` and returns its link. */
    dashboard(name: string, kubeconfig = this.kubeconfig): Promise<string> {
        return this.spawn(name, ["dashboard", "--no-open", "--kubeconfig", kubeconfig]);
    }

    signal(name: string, signal: NodeJS.Signals): void {
        if (!this.processes.get(name)?.kill(signal)) throw new Error(`${name} is not running`);
    }
}

export function namespace(name: string): object {
    return { apiVersion: "v1", kind: "Namespace", metadata: { name } };
}

/** A Deployment and its Service. */
export function application(
    namespace: string,
    name: string,
    image: string,
    replicas: number,
    container = {},
    annotations = {},
): object[] {
    const labels = { app: name };
    const metadata = { name, namespace };
    const containers = [{ name, image: `registry.local/${image}`, ports: [{ containerPort: 80 }], ...container }];
    const template = { metadata: { labels, annotations }, spec: { containers } };
    return [
        {
            apiVersion: "apps/v1",
            kind: "Deployment",
            metadata,
            spec: { replicas, selector: { matchLabels: labels }, template },
        },
        { apiVersion: "v1", kind: "Service", metadata, spec: { selector: labels, ports: [{ port: 80 }] } },
    ];
}

/** Runs `main`, then exits although child processes are alive. */
export function runScript(main: () => Promise<void>): void {
    main().then(
        () => process.exit(0),
        (error: unknown) => {
            console.error(error);
            process.exit(1);
        },
    );
}

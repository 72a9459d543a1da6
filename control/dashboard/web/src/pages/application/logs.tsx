// The live, merged logs of an application's pods.

import type { JSX } from "preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { collection, query, request, toApiError } from "../../api";
import { Card, Empty, Loaded, matches, Notice, PollError, Search } from "../../components/basics";
import { clock } from "../../format";
import { usePoll } from "../../poll";
import { setParameters, useView } from "../../route";
import type { Workload } from "../../workloads";
import { usePods } from "./summary";

/** Pods that are followed at once, lines that are kept, and lines that are read from a pod at a time. */
const PODS_MAX = 10;
const LINES_MAX = 2000;
const TAIL_LINES = 500;
const LINE_CHARACTERS_MAX = 4000;

interface Line {
    /** RFC 3339 with nine fractional digits, which sorts as text. */
    time: string;
    pod: string;
    text: string;
    id: number;
}

interface Tail {
    lines: Line[];
    errors: string[];
}

/** Reads the lines that each pod has added since the previous call. */
class Follower {
    private lines: Line[] = [];
    private readonly lastTimes = new Map<string, string>();
    private nextId = 0;

    constructor(
        private readonly namespace: string,
        private readonly container: string,
        private readonly previous: boolean,
    ) {}

    async read(pods: string[]): Promise<Tail> {
        const errors: string[] = [];
        const reads = pods.map((pod) =>
            this.readPod(pod).catch((error: unknown) => void errors.push(`${pod}: ${toApiError(error).message}`)),
        );
        const added = (await Promise.all(reads)).flatMap((lines) => lines ?? []);
        if (added.length) {
            const byTime = (one: Line, other: Line): number =>
                one.time < other.time ? -1 : Number(one.time > other.time);
            this.lines = [...this.lines, ...added].sort(byTime).slice(-LINES_MAX);
        }
        return { lines: this.lines, errors };
    }

    private async readPod(pod: string): Promise<Line[]> {
        const { container, previous } = this;
        const last = this.lastTimes.get(pod) ?? "";
        const parameters = {
            container,
            previous,
            timestamps: true,
            tailLines: TAIL_LINES,
            sinceTime: last.replace(/\.\d+/, ""),
        };
        const response = await request(`${collection("v1", "pods", this.namespace)}/${pod}/log${query(parameters)}`, {
            timeoutMs: 5000,
        });
        const lines = (await response.text()).split("\n").flatMap((raw) => {
            const [, seconds, fraction = "", text = ""] = /^(\S{19})(?:\.(\d+))?Z (.*)$/s.exec(raw) ?? [];
            const time = `${seconds}.${fraction.padEnd(9, "0")}Z`;
            return seconds && time > last ? [{ time, pod, text: printable(text), id: this.nextId++ }] : [];
        });
        const [first, newest] = [lines[0], lines.at(-1)];
        if (newest) this.lastTimes.set(pod, newest.time);
        if (last && first && lines.length >= TAIL_LINES) {
            lines.unshift({
                ...first,
                text: "… lines may be missing here; `isopod logs -f` shows all",
                id: this.nextId++,
            });
        }
        return lines;
    }
}

function printable(text: string): string {
    // eslint-disable-next-line no-control-regex -- It removes the terminal's colour sequences.
    const plain = text.replace(/\u001b\[[\d;]*m/g, "");
    return plain.length > LINE_CHARACTERS_MAX ? `${plain.slice(0, LINE_CHARACTERS_MAX)}…` : plain;
}

function Lines({ lines, showsPods }: { lines: Line[]; showsPods: boolean }): JSX.Element {
    const element = useRef<HTMLDivElement>(null);
    const [isAtEnd, setAtEnd] = useState(true);
    useLayoutEffect(() => {
        if (isAtEnd) element.current?.scrollTo(0, element.current.scrollHeight);
    }, [lines.at(-1), lines.length]);
    return (
        <div
            ref={element}
            class="log"
            role="log"
            aria-label="Log lines"
            aria-live="off"
            tabIndex={0}
            onScroll={({ currentTarget: log }) => setAtEnd(log.scrollHeight - log.scrollTop - log.clientHeight < 20)}
        >
            {lines.map(({ id, time, pod, text }) => (
                <div key={id}>
                    <time>{clock(time)}</time>
                    {showsPods && <b title={pod}>{pod.split("-").pop()}</b>}
                    <span>{text}</span>
                </div>
            ))}
        </div>
    );
}

export function LogsTab({ workload }: { workload: Workload }): JSX.Element {
    const { spec } = workload.template;
    const containers = [...spec.containers, ...(spec.initContainers ?? [])].map(({ name }) => name);
    const { q, pod = "", container = containers[0] ?? "", previous } = useView().parameters;
    const pods = usePods(workload);
    const names = pods.data?.map(({ metadata }) => metadata.name) ?? [];
    const followed = pod ? names.filter((name) => name === pod) : names.slice(0, PODS_MAX);
    const key = [pod, container, previous].join("/");
    const follower = useMemo(() => new Follower(workload.metadata.namespace, container, Boolean(previous)), [key]);
    const tail = usePoll(pods.data ? key : null, () => follower.read(followed), 1000);
    const controls = (
        <>
            <Search label="Filter lines" />
            <select
                aria-label="Pod"
                value={pod}
                onChange={(event) => setParameters({ pod: event.currentTarget.value })}
            >
                <option value="">{names.length > PODS_MAX ? `The first ${PODS_MAX} pods` : "All pods"}</option>
                {[...new Set([...names, pod])].filter(Boolean).map((name) => (
                    <option key={name} value={name}>
                        {name}
                    </option>
                ))}
            </select>
            {containers.length > 1 && (
                <select
                    aria-label="Container"
                    value={container}
                    onChange={(event) => setParameters({ container: event.currentTarget.value })}
                >
                    {containers.map((name) => (
                        <option key={name} value={name}>
                            {name}
                        </option>
                    ))}
                </select>
            )}
            <label class="row">
                <input
                    type="checkbox"
                    checked={Boolean(previous)}
                    onChange={(event) => setParameters({ previous: event.currentTarget.checked })}
                />
                Previous run
            </label>
        </>
    );
    return (
        <Card title="Logs" aside={controls}>
            <PollError of={pods} />
            <Loaded of={tail}>
                {({ lines, errors }) => {
                    const shown = lines.filter(({ text }) => matches(q, text));
                    return (
                        <>
                            {errors.length > 0 && (
                                <Notice tone="warn">
                                    Cannot read {errors[0]}
                                    {errors.length > 1 && ` (and ${errors.length - 1} more)`}
                                </Notice>
                            )}
                            {shown.length ? (
                                <Lines lines={shown} showsPods={names.length > 1} />
                            ) : (
                                <Empty
                                    title={
                                        lines.length
                                            ? "No matching lines"
                                            : followed.length
                                              ? "No output yet"
                                              : "No pods"
                                    }
                                >
                                    New lines appear here as they are written.
                                </Empty>
                            )}
                        </>
                    );
                }}
            </Loaded>
        </Card>
    );
}

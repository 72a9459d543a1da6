// Failover events in lanes above a chart of requests and errors, and as a list.

import type { JSX } from "preact";
import { clock } from "../format";
import type { Status } from "../objects";
import type { Point, TimelineEntry } from "../types";
import { Badge, Table } from "./basics";
import { Chart, ERRORS, TOTAL } from "./chart";

const KINDS: Record<TimelineEntry["kind"], Status & { lane: string }> = {
    fault: { label: "Fault", tone: "muted", lane: "Faults" },
    election: { label: "Election", tone: "info", lane: "Leader" },
    nodeLost: { label: "Node lost", tone: "bad", lane: "Nodes" },
    nodeReady: { label: "Node ready", tone: "good", lane: "Nodes" },
    podsReplaced: { label: "Pods replaced", tone: "warn", lane: "Pods" },
};

export function Timeline({
    entries,
    points,
    span,
}: {
    entries: TimelineEntry[];
    points: Point[];
    span: [number, number];
}): JSX.Element {
    const lanes = [...(entries.some(({ kind }) => kind === "fault") ? ["Faults"] : []), "Leader", "Nodes", "Pods"];
    const [start, end] = span;
    const marks = entries.map(({ at, kind }) => ({ at, tone: KINDS[kind].tone }));
    return (
        <>
            <div class="lanes" aria-hidden="true">
                {lanes.map((lane) => (
                    <div key={lane}>
                        <span>{lane}</span>
                        <div>
                            {entries
                                .filter(({ kind }) => KINDS[kind].lane === lane)
                                .map(({ id, at, kind, text }) => (
                                    <i
                                        key={id}
                                        class={KINDS[kind].tone}
                                        title={`${clock(at)} ${text}`}
                                        style={{ left: `${(100 * (at - start)) / (end - start)}%` }}
                                    />
                                ))}
                        </div>
                    </div>
                ))}
            </div>
            <Chart metric={ERRORS} points={points} span={span} marks={marks} height={130} />
            <Chart metric={TOTAL} points={points} span={span} marks={marks} height={130} />
        </>
    );
}

export function EntryTable({ entries }: { entries: TimelineEntry[] }): JSX.Element {
    return (
        <Table
            columns={["Time", "Event", "Details"]}
            rows={entries}
            rowKey={({ id }) => id}
            cells={({ at, kind, text }) => [
                <time>
                    {clock(at)}.{String(Math.floor(at % 1000)).padStart(3, "0")}
                </time>,
                <Badge label={KINDS[kind].label} tone={KINDS[kind].tone} />,
                <span class="message">{text}</span>,
            ]}
        />
    );
}

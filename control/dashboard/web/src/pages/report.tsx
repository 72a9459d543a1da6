// The self-contained page that `isopod drill --report` writes.

import type { JSX } from "preact";
import { Badge, Card, Notice, PageHeader, Stat, Table, ThemeButton } from "../components/basics";
import { Chart, LATENCY } from "../components/chart";
import { EntryTable, Timeline } from "../components/timeline";
import { clock, integer, latency, NONE, percent } from "../format";
import type { Point, TimelineEntry } from "../types";

interface Fault {
    what: string;
    /** Since `started`. */
    atMs: number;
    nextWriteMs: number;
    requests: number;
    failed: number;
    trafficRecoveredMs: number;
    slowestAnswerMs: number;
    podsReplacedMs: number | null;
}

/** The output of `drill -o json`, and the fields that `cli/src/admin/drill/page.rs` adds. */
export interface Report {
    faults: Fault[];
    writes: { acknowledged: number; lost: number; refused: string[] };
    requests: { sent: number; failed: number };
    started: number;
    url: string;
    error: string | null;
    entries: TimelineEntry[];
    points: Point[];
}

export function ReportPage({ report }: { report: Report }): JSX.Element {
    const { faults, writes, requests, started, url, error, points } = report;
    const injected = faults.map(({ what, atMs }): TimelineEntry => ({
        id: `fault/${atMs}`,
        at: started + atMs,
        kind: "fault",
        text: what,
    }));
    const entries = [...injected, ...report.entries].sort((one, other) => one.at - other.at);
    const span: [number, number] = [points[0]?.at ?? started, points.at(-1)?.at ?? started + 1];
    return (
        <main class="page report">
            <PageHeader
                title={
                    <>
                        Failover drill <Badge label={error ? "Failed" : "Passed"} tone={error ? "bad" : "good"} />
                    </>
                }
                subtitle={`${url} · ${new Date(started).toLocaleString("en-GB")}`}
            >
                <ThemeButton />
            </PageHeader>
            {error && <Notice tone="bad">{error}</Notice>}
            <div class="stats">
                <Stat label="Faults" value={integer(faults.length)}>
                    injected and recovered from
                </Stat>
                <Stat label="Failed requests" value={integer(requests.failed)} tone={requests.failed ? "warn" : "good"}>
                    {percent(requests.failed, requests.sent)} of {integer(requests.sent)}
                </Stat>
                <Stat label="Lost writes" value={integer(writes.lost)} tone={writes.lost ? "bad" : "good"}>
                    of {integer(writes.acknowledged)} acknowledged
                </Stat>
                <Stat
                    label="Longest write pause"
                    value={latency(Math.max(0, ...faults.map(({ nextWriteMs }) => nextWriteMs)))}
                >
                    from a fault to the next write
                </Stat>
            </div>
            <Card title="Timeline">
                <Timeline entries={entries} points={points} span={span} />
                <Chart metric={LATENCY} points={points} span={span} height={130} />
            </Card>
            <Card title="Effect of each fault">
                <Table
                    columns={[
                        "Time",
                        "Fault",
                        "Next write>",
                        "Failed>",
                        "Recovered in>",
                        "Max latency>",
                        "Pods replaced>",
                    ]}
                    rows={faults}
                    rowKey={({ atMs }) => atMs}
                    cells={(fault) => [
                        clock(started + fault.atMs),
                        fault.what,
                        latency(fault.nextWriteMs),
                        `${integer(fault.failed)} / ${integer(fault.requests)}`,
                        fault.failed ? latency(fault.trafficRecoveredMs) : NONE,
                        latency(fault.slowestAnswerMs),
                        latency(fault.podsReplacedMs),
                    ]}
                />
            </Card>
            <Card title="Events">
                <EntryTable entries={entries} />
            </Card>
        </main>
    );
}

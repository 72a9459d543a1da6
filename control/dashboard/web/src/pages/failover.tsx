// Elections, lost nodes and replaced pods against request errors.

import type { JSX } from "preact";
import { dashboardPath } from "../api";
import { Card, Empty, Loaded, PageHeader, PollError, Stat } from "../components/basics";
import { EntryTable, Timeline } from "../components/timeline";
import { RangePicker, spanOf, TrafficGaps, useRange, useTraffic } from "../components/traffic";
import { clock, integer, percent, sum } from "../format";
import { useGet } from "../poll";
import { useView } from "../route";
import type { Point, TimelineEntry } from "../types";

/** The number of events behind a series of rates. */
function total(points: Point[], field: "requests" | "errors"): number {
    const seconds = (index: number): number => ((points[index]?.at ?? 0) - (points[index - 1]?.at ?? Infinity)) / 1000;
    return Math.round(sum(points.map((point, index) => point[field] * Math.max(0, seconds(index || 1)))));
}

export function FailoverPage(): JSX.Element {
    const { namespace, viewer } = useView();
    const timeline = useGet<{ since: number; entries: TimelineEntry[] }>(dashboardPath("timeline", { namespace }));
    const traffic = useTraffic(namespace);
    const { now = Date.now(), points = [] } = traffic.data ?? {};
    const from = Math.max(now - useRange() * 60_000, timeline.data?.since ?? 0);
    const entries = timeline.data?.entries.filter(({ at }) => at >= from);
    const amount = (wanted: string): string | undefined =>
        entries && integer(entries.filter(({ kind }) => kind === wanted).length);
    const span: [number, number] = [Math.min(from, spanOf(points, now)[0]), Math.max(now, entries?.at(-1)?.at ?? 0)];
    const failed = total(points, "errors");
    return (
        <>
            <PageHeader
                title="Failover"
                subtitle={timeline.data && `As observed by the member that serves this page, since ${clock(from)}`}
            >
                <RangePicker />
            </PageHeader>
            <TrafficGaps traffic={traffic.data} />
            <div class="stats">
                {viewer.members && (
                    <Stat label="Elections" value={amount("election")}>
                        of a leader
                    </Stat>
                )}
                {viewer.nodes && (
                    <Stat label="Nodes lost" value={amount("nodeLost")}>
                        not ready or deleted
                    </Stat>
                )}
                <Stat label="Workloads recovered" value={amount("podsReplaced")}>
                    pods replaced on other nodes
                </Stat>
                <Stat label="Failed requests" value={traffic.data && integer(failed)} tone={failed ? "bad" : undefined}>
                    {percent(failed, total(points, "requests"))} of all requests
                </Stat>
            </div>
            <Card title="Timeline">
                <PollError of={traffic} />
                <Loaded of={timeline}>{() => <Timeline entries={entries ?? []} points={points} span={span} />}</Loaded>
            </Card>
            {entries && (
                <Card title="Events">
                    {entries.length ? (
                        <EntryTable entries={entries.toReversed()} />
                    ) : (
                        <Empty title="No failovers in this period">
                            Run <code>isopod drill --report drill.html</code> to see some in a temporary cluster.
                        </Empty>
                    )}
                </Card>
            )}
        </>
    );
}

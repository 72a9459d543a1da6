// Loads traffic history, and shows it as request and latency charts.

import type { JSX } from "preact";
import { dashboardPath } from "../api";
import { count } from "../format";
import { type Polled, useGet } from "../poll";
import { setParameters, useView } from "../route";
import type { Point, Traffic } from "../types";
import { Card, Empty, Loaded, Notice } from "./basics";
import { Chart, LATENCY, type Metric, REQUESTS } from "./chart";

const RANGES = [5, 15, 60];
/** A young member has less history than the range; the axis then begins with its first sample. */
const SPAN_MIN_MS = 30_000;

/** The selected range in minutes. */
export function useRange(): number {
    const { range } = useView().parameters;
    return RANGES.find((minutes) => String(minutes) === range) ?? 60;
}

/** The traffic of some Services, or of all. An empty list loads nothing. */
export function useTraffic(namespace: string, services?: string[]): Polled<Traffic> {
    const path = dashboardPath("traffic", { namespace, services: services?.join(","), seconds: 60 * useRange() });
    return useGet(services?.length === 0 ? null : path, 2500);
}

/** Only the current rates of edges. */
export function useEdges(namespace: string): Polled<Traffic> {
    return useGet(dashboardPath("traffic", { namespace, seconds: 1 }), 2500);
}

export function spanOf(points: Point[], now: number): [number, number] {
    return [Math.min(points[0]?.at ?? now, now - SPAN_MIN_MS), now];
}

export function RangePicker(): JSX.Element {
    const selected = useRange();
    return (
        <div class="segments" role="group" aria-label="Time range">
            {RANGES.map((range) => (
                <button key={range} aria-pressed={range === selected} onClick={() => setParameters({ range })}>
                    {range === 60 ? "1 h" : `${range} min`}
                </button>
            ))}
        </div>
    );
}

export function TrafficGaps({ traffic }: { traffic?: Traffic }): JSX.Element {
    return (
        <>
            {!!traffic?.missingNodes && (
                <Notice tone="warn">
                    Traffic is incomplete: {count(traffic.missingNodes, "node")} did not report.
                </Notice>
            )}
            {traffic?.truncated && (
                <Notice tone="warn">
                    Traffic is incomplete: the cluster has more active callers than the history holds.
                </Notice>
            )}
        </>
    );
}

export function TrafficCharts({ traffic }: { traffic: Polled<Traffic> }): JSX.Element {
    const chart = (title: string, metric: Metric): JSX.Element => (
        <Card title={title}>
            <Loaded of={traffic}>
                {({ points, now }) =>
                    points.some(({ requests }) => requests > 0) ? (
                        <Chart metric={metric} points={points} span={spanOf(points, points.at(-1)?.at ?? now)} />
                    ) : (
                        <Empty title="No requests in this period">
                            HTTP requests to Services appear here within a few seconds.
                        </Empty>
                    )
                }
            </Loaded>
        </Card>
    );
    return (
        <>
            <TrafficGaps traffic={traffic.data} />
            <div class="columns">
                {chart("Requests and errors", REQUESTS)}
                {chart("Latency", LATENCY)}
            </div>
        </>
    );
}

// Time series charts, drawn by uPlot.

import type { JSX } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { clock, latency, NONE, rate } from "../format";
import type { Tone } from "../objects";
import { color, useTheme } from "../theme";
import type { Point, Rates } from "../types";

const AXIS_WIDTH = 64;

export interface Metric {
    format: (value: number) => string;
    series: { field: keyof Rates; label: string; tone: Tone; isFilled?: boolean }[];
}

export const REQUESTS: Metric = {
    format: rate,
    series: [
        { field: "requests", label: "Requests", tone: "good", isFilled: true },
        { field: "errors", label: "Errors", tone: "bad", isFilled: true },
    ],
};

export const ERRORS: Metric = { format: rate, series: REQUESTS.series.slice(1) };
export const TOTAL: Metric = { format: rate, series: REQUESTS.series.slice(0, 1) };

export const LATENCY: Metric = {
    format: latency,
    series: [
        { field: "p50", label: "p50", tone: "info", isFilled: true },
        { field: "p95", label: "p95", tone: "warn" },
        { field: "p99", label: "p99", tone: "muted" },
    ],
};

interface Props {
    metric: Metric;
    points: Point[];
    /** The time axis, in milliseconds since the epoch. */
    span: [number, number];
    /** Vertical lines. */
    marks?: { at: number; tone: Tone }[];
    height?: number;
}

function drawMarks(plot: uPlot, marks: Props["marks"] = []): void {
    const { ctx, bbox } = plot;
    ctx.save();
    ctx.setLineDash([4 * devicePixelRatio, 4 * devicePixelRatio]);
    ctx.lineWidth = devicePixelRatio;
    for (const { at, tone } of marks) {
        const x = plot.valToPos(at, "x", true);
        ctx.strokeStyle = color(`${tone}-fill`);
        ctx.beginPath();
        ctx.moveTo(x, bbox.top);
        ctx.lineTo(x, bbox.top + bbox.height);
        ctx.stroke();
    }
    ctx.restore();
}

function options(props: () => Props, onCursor: (index?: number) => void): Omit<uPlot.Options, "width" | "height"> {
    const { format, series } = props().metric;
    const axis = {
        stroke: color("subtle"),
        font: `11px ${getComputedStyle(document.body).fontFamily}`,
        ticks: { show: false },
    };
    return {
        ms: 1,
        padding: [8, 24, 0, 0],
        legend: { show: false },
        cursor: { y: false, drag: { x: false, y: false } },
        scales: { x: { range: () => props().span }, y: { range: (_plot, _min, max) => [0, max ? max * 1.15 : 1] } },
        axes: [
            { ...axis, size: 28, space: 90, grid: { show: false }, values: (_plot, ticks) => ticks.map(clock) },
            {
                ...axis,
                size: AXIS_WIDTH,
                grid: { stroke: color("line"), width: 1 },
                values: (_plot, ticks) => ticks.map(format),
            },
        ],
        series: [
            {},
            ...series.map(({ tone, isFilled }) => ({
                stroke: color(`${tone}-fill`),
                fill: isFilled ? `${color(`${tone}-fill`)}22` : undefined,
                width: 1.5,
                points: { show: props().points.length === 1 },
            })),
        ],
        hooks: {
            setCursor: [(plot) => onCursor(plot.cursor.idx ?? undefined)],
            draw: [(plot) => drawMarks(plot, props().marks)],
        },
    };
}

export function Chart(props: Props): JSX.Element {
    const { metric, points, height = 170 } = props;
    const element = useRef<HTMLDivElement>(null);
    const plot = useRef<uPlot>();
    const latest = useRef(props);
    latest.current = props;
    const [cursor, setCursor] = useState<number>();
    const theme = useTheme();
    useLayoutEffect(() => {
        const parent = element.current;
        if (!parent) return;
        const size = (): { width: number; height: number } => ({ width: parent.clientWidth, height });
        const created = new uPlot({ ...options(() => latest.current, setCursor), ...size() }, undefined, parent);
        const observer = new ResizeObserver(() => created.setSize(size()));
        observer.observe(parent);
        plot.current = created;
        return () => {
            observer.disconnect();
            created.destroy();
        };
    }, [theme, metric, height, points.length === 1]);
    useLayoutEffect(() => {
        const values = metric.series.map(({ field }) => points.map((point) => point[field]));
        plot.current?.setData([points.map(({ at }) => at), ...values]);
    }, [theme, metric, height, points]);
    const shown = points.at(cursor ?? -1);
    return (
        <figure class="chart">
            <figcaption>
                {metric.series.map(({ field, label, tone }) => {
                    const value = shown?.[field] ?? null;
                    return (
                        <span key={field} class={`dot ${tone}`}>
                            {label} <b>{value === null ? NONE : metric.format(value)}</b>
                        </span>
                    );
                })}
                {shown && <time class="subtle">{clock(shown.at)}</time>}
            </figcaption>
            <div ref={element} style={{ height }} />
        </figure>
    );
}

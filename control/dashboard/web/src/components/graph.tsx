// The service graph: callers and Services as boxes, with rate, errors and latency on the edges. dagre lays it out.

import { type EdgeLabel, Graph, type GraphLabel, layout, type NodeLabel } from "@dagrejs/dagre";
import type { JSX } from "preact";
import { useMemo } from "preact/hooks";
import { latency, number, percent, rate } from "../format";
import type { Tone } from "../objects";
import { applicationHref } from "../route";
import type { Edge, Service } from "../types";
import { servicesOf, type Workload } from "../workloads";

/** More edges are unreadable; the busiest are shown. */
export const EDGES_MAX = 60;
const BOX = { width: 140, height: 50 };
const LABEL = { width: 76, height: 46 };
const OUTSIDE = { ingress: "Ingress", external: "External clients", other: "Other callers" };

interface Box {
    id: string;
    name: string;
    namespace?: string;
    workload?: Workload;
}

interface Link {
    id: string;
    from: Box;
    to: Box;
    edge: Edge;
}

/** A calling workload and its own Service become one box, so that calls form chains. */
function connect(edges: Edge[], workloads: Workload[], services: Service[]): Link[] {
    const serviceBox = (namespace: string, name: string): Box => {
        const service = services.filter(({ metadata }) => metadata.namespace === namespace && metadata.name === name);
        const workload = workloads.find((candidate) => servicesOf(candidate, service).length);
        return { id: `service/${namespace}/${name}`, name, namespace, workload };
    };
    function callerBox({ from }: Edge): Box {
        if (from.type !== "workload") return { id: from.type, name: OUTSIDE[from.type] };
        const { namespace, name } = from;
        const workload = workloads.find(
            ({ kind, metadata }) => kind === from.kind && metadata.namespace === namespace && metadata.name === name,
        );
        const own = workload ? servicesOf(workload, services).map(({ metadata }) => metadata.name) : [];
        const service =
            own.find((name) => edges.some((edge) => edge.namespace === namespace && edge.service === name)) ?? own[0];
        return service
            ? serviceBox(namespace, service)
            : { id: `${from.kind}/${namespace}/${name}`, name, namespace, workload };
    }
    const load = ({ requests, connections }: Edge): number => requests + connections;
    return edges
        .toSorted((one, other) => load(other) - load(one))
        .slice(0, EDGES_MAX)
        .map((edge) => ({
            id: JSON.stringify([edge.from, edge.namespace, edge.service]),
            from: callerBox(edge),
            to: serviceBox(edge.namespace, edge.service),
            edge,
        }))
        .sort((one, other) => one.id.localeCompare(other.id));
}

function arrange(links: Link[]): Graph<GraphLabel, NodeLabel, EdgeLabel> {
    const graph = new Graph<GraphLabel, NodeLabel, EdgeLabel>({ multigraph: true });
    graph.setGraph({ rankdir: "LR", nodesep: 30, edgesep: 16, ranksep: 76, marginx: 8, marginy: 8 });
    for (const { id, from, to } of links) {
        graph.setNode(from.id, { ...BOX }).setNode(to.id, { ...BOX });
        graph.setEdge(from.id, to.id, { ...LABEL, labelpos: "c" }, id);
    }
    layout(graph);
    return graph;
}

function toneOf({ errors, requests }: Edge): Tone {
    return errors > requests * 0.05 ? "bad" : errors > 0 ? "warn" : "good";
}

function shorten(text: string, length: number): string {
    return text.length > length ? `${text.slice(0, length - 1)}…` : text;
}

function EdgeShape({
    link: { from, to, edge },
    label,
    graph,
}: {
    link: Link;
    label: EdgeLabel;
    graph: Graph<GraphLabel, NodeLabel, EdgeLabel>;
}): JSX.Element {
    const [source, target] = [graph.node(from.id), graph.node(to.id)];
    const side = (target.x ?? 0) > (source.x ?? 0) ? BOX.width / 2 : -BOX.width / 2;
    const points = [...(label.points ?? [])];
    if (from.id !== to.id) {
        points[0] = { x: (source.x ?? 0) + side, y: source.y ?? 0 };
        points[points.length - 1] = { x: (target.x ?? 0) - side, y: target.y ?? 0 };
    }
    // The line is level where it passes a label, and bends in the gaps on both sides.
    const level = (index: number): number =>
        from.id === to.id || index === 0 || index === points.length - 1 ? 0 : (Math.sign(side) * LABEL.width) / 2;
    const curve = points.map(({ x, y }, index) => {
        const previous = points[index - 1];
        if (!previous) return `M${x},${y}`;
        const [start, end] = [previous.x + level(index - 1), x - level(index)];
        return `H${start}C${(start + end) / 2},${previous.y} ${(start + end) / 2},${y} ${end},${y}`;
    });
    const errors = edge.errors ? [`${percent(edge.errors, edge.requests)} errors`] : [];
    const lines = edge.requests
        ? [rate(edge.requests), ...errors, `p95 ${latency(edge.p95)}`]
        : [`${number(edge.connections)} conn/s`, "TCP"];
    const height = 8 + 13 * lines.length;
    const tone = toneOf(edge);
    return (
        <g class={`edge ${tone}`} role="img" aria-label={`${from.name} to ${to.name}: ${lines.join(", ")}`}>
            <path
                d={curve.join("")}
                stroke-width={Math.min(4, 1.2 + Math.log10(1 + edge.requests) * 0.7)}
                marker-end={`url(#arrow-${tone})`}
            />
            <g transform={`translate(${label.x},${label.y})`}>
                <rect x={-LABEL.width / 2} y={-height / 2} width={LABEL.width} height={height} rx={6} />
                {lines.map((line, index) => (
                    <text
                        key={index}
                        y={14 + 13 * index - height / 2}
                        class={index === lines.length - 1 ? "detail" : ""}
                    >
                        {line}
                    </text>
                ))}
            </g>
        </g>
    );
}

function BoxShape({ box: { name, namespace, workload }, at }: { box: Box; at: NodeLabel }): JSX.Element {
    const pods = workload ? ` · ${workload.ready}/${workload.desired} ready` : "";
    const shape = (
        <g
            class={`box ${workload?.status.tone ?? "muted"} ${namespace ? "" : "outside"}`}
            transform={`translate(${(at.x ?? 0) - BOX.width / 2},${(at.y ?? 0) - BOX.height / 2})`}
        >
            <title>{namespace ? `${namespace}/${name}` : name}</title>
            <rect {...BOX} rx={8} />
            <circle cx={15} cy={namespace ? 18 : 25} r={4} />
            <text x={26} y={namespace ? 22 : 29}>
                {shorten(name, 15)}
            </text>
            {namespace && (
                <text x={11} y={39} class="detail">
                    {shorten(namespace, 23 - pods.length) + pods}
                </text>
            )}
        </g>
    );
    return workload ? (
        <a href={applicationHref(workload.metadata.namespace, workload.kind, workload.metadata.name)}>{shape}</a>
    ) : (
        shape
    );
}

export function ServiceGraph({
    edges,
    workloads,
    services,
}: {
    edges: Edge[];
    workloads: Workload[];
    services: Service[];
}): JSX.Element {
    const links = connect(edges, workloads, services);
    const graph = useMemo(() => arrange(links), [links.map(({ id, from }) => id + from.id).join()]);
    const boxes = new Map(links.flatMap(({ from, to }) => [from, to]).map((box) => [box.id, box]));
    const { width = 0, height = 0 } = graph.graph();
    return (
        <div class="graph" tabIndex={0}>
            <svg
                viewBox={`0 0 ${width} ${height}`}
                style={{ maxWidth: width * 1.15, minWidth: width * 0.7 }}
                role="group"
                aria-label="Calls between services"
            >
                {["good", "warn", "bad"].map((tone) => (
                    <marker
                        key={tone}
                        id={`arrow-${tone}`}
                        class={tone}
                        viewBox="0 0 10 10"
                        refX={9}
                        refY={5}
                        markerWidth={9}
                        markerHeight={9}
                        markerUnits="userSpaceOnUse"
                        orient="auto"
                    >
                        <path d="M0 0L10 5L0 10z" />
                    </marker>
                ))}
                {links.map((link) => (
                    <EdgeShape
                        key={link.id}
                        link={link}
                        graph={graph}
                        label={graph.edge(link.from.id, link.to.id, link.id)}
                    />
                ))}
                {[...boxes.values()].map((box) => (
                    <BoxShape key={box.id} box={box} at={graph.node(box.id)} />
                ))}
            </svg>
        </div>
    );
}

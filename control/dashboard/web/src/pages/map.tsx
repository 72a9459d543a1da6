// The map: the service graph, and every node with its pods.

import type { JSX } from "preact";
import { collection, dashboardPath, list, listIfAllowed } from "../api";
import { Badge, Card, Empty, Loaded, matches, PageHeader, PollError, Search } from "../components/basics";
import { EDGES_MAX, ServiceGraph } from "../components/graph";
import { pitchFor, Tiles } from "../components/tiles";
import { TrafficGaps, useEdges } from "../components/traffic";
import { count, integer } from "../format";
import { countPods, nodeStatus, POD_STATES } from "../objects";
import { useGet, usePoll } from "../poll";
import { useView } from "../route";
import type { ClusterNode, PodsByNode, PodState, Service } from "../types";
import { listWorkloads } from "../workloads";

export function MapPage(): JSX.Element {
    const { viewer, namespace } = useView();
    const traffic = useEdges(namespace);
    const edgeCount = traffic.data?.edges.length ?? 0;
    const owners = usePoll(
        edgeCount ? `owners/${namespace}` : null,
        () => Promise.all([listWorkloads(namespace), listIfAllowed<Service>(collection("v1", "services", namespace))]),
        4000,
    );
    const pods = useGet<PodsByNode>(dashboardPath("pods", { namespace, detail: true }), 1000);
    const nodes = usePoll(viewer.nodes ? "nodes" : null, () => list<ClusterNode>("/api/v1/nodes"));
    const counts = Object.entries(pods.data ? countPods(pods.data) : {}) as [PodState, number][];
    const legend = counts.map(([state, amount]) => (
        <span key={state} class={`dot ${POD_STATES[state].tone}`}>
            {POD_STATES[state].label} <b>{integer(amount)}</b>
        </span>
    ));
    return (
        <>
            <PageHeader title="Map" subtitle="Calls between services, and where their pods run">
                <Search label="Filter pods" />
            </PageHeader>
            <TrafficGaps traffic={traffic.data} />
            <Card
                title="Service graph"
                aside={
                    edgeCount > EDGES_MAX
                        ? `The ${EDGES_MAX} busiest of ${integer(edgeCount)} edges; select a namespace for more`
                        : "Average of the latest samples"
                }
            >
                <PollError of={owners} />
                <Loaded of={traffic}>
                    {({ edges }) =>
                        edges.length ? (
                            <ServiceGraph
                                edges={edges}
                                workloads={owners.data?.[0] ?? []}
                                services={owners.data?.[1] ?? []}
                            />
                        ) : (
                            <Empty title="No traffic right now">
                                Send a request to a Service, and it appears here within a few seconds.
                            </Empty>
                        )
                    }
                </Loaded>
            </Card>
            <Card title="Nodes and pods" aside={legend}>
                <PollError of={nodes} />
                <Loaded of={pods}>{(byNode) => <NodeGrid byNode={byNode} nodes={nodes.data ?? []} />}</Loaded>
            </Card>
        </>
    );
}

function NodeGrid({ byNode, nodes }: { byNode: PodsByNode; nodes: ClusterNode[] }): JSX.Element {
    const { q } = useView().parameters;
    const known = new Map(nodes.map((node) => [node.metadata.name, node]));
    const placed = new Map(Object.entries(byNode));
    const names = [...new Set([...known.keys(), ...placed.keys()])].sort((one, other) =>
        one.localeCompare(other, "en", { numeric: true }),
    );
    const pitch = pitchFor(Math.max(0, ...Object.values(byNode).map(({ pods }) => pods.length)));
    if (!names.length) return <Empty title="No nodes or pods">Nothing runs here yet.</Empty>;
    return (
        <div class="nodes">
            {names.map((name) => {
                const node = known.get(name);
                const pods = (placed.get(name)?.pods ?? []).filter(([namespace, pod, state]) =>
                    matches(q, `${namespace}/${pod}`, POD_STATES[state].label),
                );
                return (
                    <div key={name} class={`node ${name ? "" : "unscheduled"}`}>
                        <div class="row">
                            <h3>{name || "Unscheduled"}</h3>
                            <span class="subtle">{count(pods.length, "pod")}</span>
                            {node && <Badge {...nodeStatus(node)} />}
                        </div>
                        {pods.length > 0 && <Tiles pods={pods} pitch={pitch} node={name || "no node"} />}
                    </div>
                );
            })}
        </div>
    );
}

// The overview: health, members, node capacity, request and error rates, and recent warnings.

import type { JSX } from "preact";
import { collection, dashboardPath, list, listIfAllowed } from "../api";
import { Badge, Card, Empty, Loaded, Meter, Notice, PageHeader, PollError, Stat, Table } from "../components/basics";
import { EventTable } from "../components/events";
import { RangePicker, TrafficCharts, useTraffic } from "../components/traffic";
import { bytes, count, integer, latency, NONE, number, percent, quantity, rate } from "../format";
import { countPods, newestFirst, nodeStatus, type Status, totalPods } from "../objects";
import { type Polled, useGet, usePoll } from "../poll";
import { href, useView } from "../route";
import type { ClusterEvent, ClusterNode, MemberList, Metadata, PodsByNode, Usage } from "../types";

function problemsOf(pods: PodsByNode, nodes: ClusterNode[] = [], members?: MemberList): string[] {
    const { failing, pending } = countPods(pods);
    const problems: [number, string, string][] = [
        [members?.members.filter(({ state }) => state !== "healthy").length ?? 0, "member", "unhealthy"],
        [nodes.filter((node) => nodeStatus(node).tone === "bad").length, "node", "not ready"],
        [failing, "pod", "failing"],
        [pending, "pod", "not ready"],
    ];
    return problems.filter(([amount]) => amount).map(([amount, noun, state]) => `${count(amount, noun)} ${state}`);
}

export function OverviewPage(): JSX.Element {
    const { viewer, namespace, isOffline } = useView();
    const pods = useGet<PodsByNode>(dashboardPath("pods", { namespace }));
    const members = useGet<MemberList>(viewer.members ? "/isopod/v1/members" : null);
    const nodes = usePoll(viewer.nodes ? "nodes" : null, () => list<ClusterNode>("/api/v1/nodes"));
    const warningsPath = `${collection("v1", "events", namespace)}?fieldSelector=type%3DWarning`;
    const warnings = usePoll(warningsPath, () => list<ClusterEvent>(warningsPath).then(newestFirst), 4000);
    const traffic = useTraffic(namespace);
    const current = traffic.data?.points.at(-1);
    const counts = pods.data && countPods(pods.data);
    const isKnown = !isOffline && ![pods, nodes, members].some(({ error }) => error);
    const problems = isKnown && pods.data ? problemsOf(pods.data, nodes.data, members.data) : undefined;
    return (
        <>
            <PageHeader title="Overview" subtitle={namespace ? `Namespace ${namespace}` : "All namespaces"}>
                <RangePicker />
            </PageHeader>
            <PollError of={pods} />
            <div class="stats">
                <Stat
                    label="Health"
                    value={problems ? (problems.length ? "Degraded" : "Healthy") : "Unknown"}
                    tone={problems && (problems.length ? "warn" : "good")}
                >
                    {problems && (problems.join(", ") || "No problems found")}
                </Stat>
                <Stat
                    label="Pods ready"
                    value={counts && `${integer(counts.ready)} / ${integer(totalPods(counts) - counts.completed)}`}
                >
                    <a href={href(["map"])}>Show on the map</a>
                </Stat>
                <Stat label="Requests" value={current && rate(current.requests)}>
                    to all Services
                </Stat>
                <Stat
                    label="Error rate"
                    value={current && percent(current.errors, current.requests)}
                    tone={current?.errors ? "bad" : undefined}
                >
                    responses with status 5xx
                </Stat>
                <Stat label="Latency" value={current && latency(current.p95)}>
                    95th percentile
                </Stat>
            </div>
            <TrafficCharts traffic={traffic} />
            {(viewer.members || viewer.nodes) && (
                <div class="columns uneven">
                    {viewer.members && <Members members={members} />}
                    {viewer.nodes && <Nodes nodes={nodes} pods={pods.data} />}
                </div>
            )}
            <Card title="Recent warnings">
                <Loaded of={warnings}>
                    {(events) =>
                        events.length ? (
                            <EventTable events={events} initialRows={8} />
                        ) : (
                            <Empty title="No warnings">Events are kept for an hour.</Empty>
                        )
                    }
                </Loaded>
            </Card>
        </>
    );
}

function memberStatus(state: string): Status {
    const tone = state === "healthy" ? "good" : state === "silent" ? "bad" : "warn";
    return { label: state.charAt(0).toUpperCase() + state.slice(1), tone };
}

function Members({ members }: { members: Polled<MemberList> }): JSX.Element {
    return (
        <Card title="Members" aside={members.data && `Raft term ${members.data.term}`}>
            <Loaded of={members}>
                {({ members: rows, warning }) => (
                    <>
                        <Table
                            columns={["Name", "Role", "State", "Lag>"]}
                            rows={rows}
                            rowKey={({ id }) => id}
                            cells={({ name, apiAddress, leader, role, state, behind }) => [
                                <span class="two-lines">
                                    <b>{name}</b>
                                    <small>{apiAddress}</small>
                                </span>,
                                leader ? (
                                    <Badge label="Leader" tone="info" />
                                ) : role === "voter" ? (
                                    "Follower"
                                ) : role === "learner" ? (
                                    "Learner"
                                ) : (
                                    NONE
                                ),
                                <Badge {...memberStatus(state)} />,
                                <span title="Log entries that it has not confirmed">
                                    {behind === undefined ? NONE : integer(behind)}
                                </span>,
                            ]}
                        />
                        {warning && rows.length > 1 && <Notice tone="warn">{warning}</Notice>}
                    </>
                )}
            </Loaded>
        </Card>
    );
}

function Nodes({ nodes, pods }: { nodes: Polled<ClusterNode[]>; pods?: PodsByNode }): JSX.Element {
    const load = (): Promise<{ metadata: Metadata; usage: Usage }[]> =>
        listIfAllowed("/apis/metrics.k8s.io/v1beta1/nodes");
    const metrics = usePoll("node metrics", load, 10_000);
    function cells(node: ClusterNode): (JSX.Element | string)[] {
        const { name } = node.metadata;
        const usage = metrics.error ? undefined : metrics.data?.find(({ metadata }) => metadata.name === name)?.usage;
        const capacity = (resource: string): number => quantity(node.status?.capacity?.[resource]);
        const [cpu, memory, placed] = [quantity(usage?.cpu), quantity(usage?.memory), totalPods(pods?.[name]?.counts)];
        return [
            <b>{name}</b>,
            <Badge {...nodeStatus(node)} />,
            <Meter value={cpu} max={capacity("cpu")}>
                {usage ? number(cpu) : NONE} / {number(capacity("cpu"))} cores
            </Meter>,
            <Meter value={memory} max={capacity("memory")}>
                {usage ? bytes(memory) : NONE} / {bytes(capacity("memory"))}
            </Meter>,
            <Meter value={placed} max={capacity("pods")}>
                {integer(placed)} / {integer(capacity("pods"))}
            </Meter>,
        ];
    }
    return (
        <Card title="Nodes" aside={nodes.data && count(nodes.data.length, "node")}>
            <Loaded of={nodes}>
                {(rows) =>
                    rows.length ? (
                        <Table
                            columns={["Name", "State", "CPU", "Memory", "Pods"]}
                            rows={rows}
                            initialRows={10}
                            rowKey={({ metadata }) => metadata.uid}
                            cells={cells}
                        />
                    ) : (
                        <Empty title="No nodes">
                            Pods need a node. <code>isopod token create --role node</code> prints the command that adds
                            one.
                        </Empty>
                    )
                }
            </Loaded>
        </Card>
    );
}

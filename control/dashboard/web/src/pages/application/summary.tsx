// An application's explanation, rollout progress, traffic and pods.

import type { ComponentChildren, JSX } from "preact";
import { collection, dashboardPath, list, listIfAllowed, query } from "../../api";
import { Badge, Card, Chips, Empty, Loaded, Meter, Table } from "../../components/basics";
import { RangePicker, TrafficCharts, useTraffic } from "../../components/traffic";
import { age, bytes, integer, NONE, number, quantity, sum } from "../../format";
import { podStatus } from "../../objects";
import { type Polled, useGet, usePoll } from "../../poll";
import { applicationHref } from "../../route";
import type { Metadata, Pod, Service, Usage } from "../../types";
import { hasRollouts, imagesOf, KINDS, type Workload } from "../../workloads";

const PODS_MAX = 200;

export function usePods({ metadata, podQuery }: Workload): Polled<Pod[]> {
    const path = collection("v1", "pods", metadata.namespace) + query({ ...podQuery, limit: PODS_MAX });
    return usePoll(path, () => list<Pod>(path));
}

/** Shows what is between backticks as code. Further lines are a backtrace, which has its own tab. */
function Sentence({ text }: { text: string }): JSX.Element {
    const [line = "", ...more] = text.split("\n");
    const parts = line.split("`").map((part, index) => (index % 2 ? <code key={index}>{part}</code> : part));
    return (
        <p title={more.length ? text : undefined}>
            {parts}
            {more.length > 0 && " …"}
        </p>
    );
}

export function SummaryTab({ workload, services }: { workload: Workload; services?: Service[] }): JSX.Element {
    const {
        kind,
        metadata: { namespace, name },
        desired,
        ready,
        updated,
        status,
        template,
    } = workload;
    const why = useGet<{ sentences: string[] }>(
        dashboardPath("why", { apiVersion: KINDS[kind], kind, namespace, name }),
    );
    const names = services?.map(({ metadata }) => metadata.name) ?? [];
    const traffic = useTraffic(namespace, names);
    return (
        <>
            <div class="columns">
                <Card
                    title="Explanation"
                    aside={
                        <code>
                            isopod why {kind.toLowerCase()}/{name}
                        </code>
                    }
                >
                    <Loaded of={why}>
                        {({ sentences }) => (
                            <div class="body">
                                {sentences.map((text) => (
                                    <Sentence key={text} text={text} />
                                ))}
                            </div>
                        )}
                    </Loaded>
                </Card>
                <Card
                    title={hasRollouts(workload) ? "Rollout" : "Progress"}
                    aside={<Chips items={imagesOf(template)} />}
                >
                    <div class="body">
                        {hasRollouts(workload) && (
                            <Meter value={updated} max={desired} tone="info">
                                {integer(updated)} of {integer(desired)} up to date
                            </Meter>
                        )}
                        <Meter value={ready} max={desired} tone={ready < desired ? status.tone : "good"}>
                            {integer(ready)} of {integer(desired)} {kind === "Job" ? "completed" : "ready"}
                        </Meter>
                    </div>
                </Card>
            </div>
            {names.length > 0 && (
                <>
                    <div class="row spread">
                        <span class="subtle">
                            Traffic to {names.length > 1 ? "Services" : "Service"} {names.join(", ")}
                        </span>
                        <RangePicker />
                    </div>
                    <TrafficCharts traffic={traffic} />
                </>
            )}
            <Pods workload={workload} />
        </>
    );
}

function Pods({ workload }: { workload: Workload }): JSX.Element {
    const pods = usePods(workload);
    const path = collection("metrics.k8s.io/v1beta1", "pods", workload.metadata.namespace) + query(workload.podQuery);
    const metrics = usePoll(
        path,
        () => listIfAllowed<{ metadata: Metadata; containers: { usage: Usage }[] }>(path),
        10_000,
    );
    function cells(pod: Pod): ComponentChildren[] {
        const { name, namespace, creationTimestamp } = pod.metadata;
        const containers = metrics.error
            ? undefined
            : metrics.data?.find(({ metadata }) => metadata.name === name)?.containers;
        const used = (resource: keyof Usage): number =>
            sum(containers?.map(({ usage }) => quantity(usage[resource])) ?? []);
        return [
            <a href={applicationHref(namespace, "Pod", name)}>{name}</a>,
            <Badge {...podStatus(pod)} />,
            pod.spec.nodeName ?? NONE,
            pod.status?.podIP ?? NONE,
            containers ? `${number(1000 * used("cpu"))}m` : NONE,
            containers ? bytes(used("memory")) : NONE,
            sum(pod.status?.containerStatuses?.map(({ restartCount }) => restartCount) ?? []),
            age(creationTimestamp),
        ];
    }
    const columns = ["Name", "Status", "Node", "Address", "CPU>", "Memory>", "Restarts>", "Age>"];
    return (
        <Card title="Pods" aside={pods.data?.length === PODS_MAX && `The first ${PODS_MAX}; the map shows all`}>
            <Loaded of={pods}>
                {(rows) =>
                    rows.length ? (
                        <Table
                            columns={columns}
                            rows={rows}
                            initialRows={20}
                            rowKey={({ metadata }) => metadata.uid}
                            cells={cells}
                        />
                    ) : (
                        <Empty title="No pods" />
                    )
                }
            </Loaded>
        </Card>
    );
}

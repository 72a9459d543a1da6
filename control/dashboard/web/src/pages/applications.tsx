// The searchable list of applications.

import type { ComponentChildren, JSX } from "preact";
import {
    Address,
    Badge,
    Card,
    Empty,
    Loaded,
    matches,
    Meter,
    PageHeader,
    PollError,
    Search,
    Table,
} from "../components/basics";
import { DeployButton } from "../components/deploy";
import { useEdges } from "../components/traffic";
import { age, count, integer, NONE, percent, rate, sum } from "../format";
import { usePoll } from "../poll";
import { applicationHref, useView } from "../route";
import { urlsOf, useRouting } from "../urls";
import { imagesOf, listWorkloads, servicesOf, type Workload } from "../workloads";

const COLUMNS = ["Name", "Status", "Pods", "Address", "Image", "Requests>", "Errors>", "Age>"];

export function ApplicationsPage(): JSX.Element {
    const {
        namespace,
        parameters: { q },
    } = useView();
    const workloads = usePoll(`workloads/${namespace}`, () => listWorkloads(namespace));
    const routing = useRouting(namespace);
    const traffic = useEdges(namespace);
    const urls = (workload: Workload): string[] =>
        urlsOf(servicesOf(workload, routing.data?.services ?? []), routing.data);
    const isMatch = (workload: Workload): boolean => {
        const { metadata, kind, status, template } = workload;
        return (
            !q ||
            matches(
                q,
                `${metadata.namespace}/${metadata.name}`,
                kind,
                status.label,
                ...imagesOf(template),
                ...urls(workload),
            )
        );
    };
    function cells(workload: Workload): ComponentChildren[] {
        const { kind, metadata, status, ready, desired, template } = workload;
        const services = servicesOf(workload, routing.data?.services ?? []).map(({ metadata }) => metadata.name);
        const edges =
            traffic.data?.edges.filter(
                (edge) => edge.namespace === metadata.namespace && services.includes(edge.service),
            ) ?? [];
        const [requests, errors] = [sum(edges.map((edge) => edge.requests)), sum(edges.map((edge) => edge.errors))];
        const [url, ...more] = urls(workload);
        return [
            <span class="two-lines">
                <a href={applicationHref(metadata.namespace, kind, metadata.name)}>
                    <b>{metadata.name}</b>
                </a>
                <small>
                    {metadata.namespace} · {kind}
                </small>
            </span>,
            <Badge {...status} />,
            <Meter value={ready} max={desired} tone={status.tone}>
                {integer(ready)} / {integer(desired)}
            </Meter>,
            url ? (
                <span class="two-lines">
                    <Address url={url} />
                    {more.length > 0 && <small>and {more.length} more</small>}
                </span>
            ) : (
                NONE
            ),
            <code class="clip" title={imagesOf(template).join("\n")}>
                {imagesOf(template)[0]?.replace("registry.local/", "")}
            </code>,
            requests ? rate(requests) : NONE,
            <span class={errors ? "bad text" : ""}>{percent(errors, requests)}</span>,
            age(metadata.creationTimestamp),
        ];
    }
    return (
        <>
            <PageHeader title="Applications" subtitle={workloads.data && count(workloads.data.length, "workload")}>
                <Search label="Search applications" />
                <DeployButton />
            </PageHeader>
            <PollError of={routing} />
            <PollError of={traffic} />
            <Card>
                <Loaded of={workloads}>
                    {(all) => {
                        const rows = all.filter(isMatch);
                        if (rows.length)
                            return (
                                <Table
                                    columns={COLUMNS}
                                    rows={rows}
                                    rowKey={({ metadata }) => metadata.uid}
                                    cells={cells}
                                />
                            );
                        if (all.length)
                            return <Empty title="No matches">No name, image, address or status contains “{q}”.</Empty>;
                        return (
                            <Empty title="No applications yet">
                                Drop a <code>.wasm</code> file on this page, or run <code>isopod run PATH</code>.
                            </Empty>
                        );
                    }}
                </Loaded>
            </Card>
        </>
    );
}

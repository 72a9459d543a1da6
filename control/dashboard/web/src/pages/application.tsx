// One application: its header, actions and tabs.

import type { ComponentType, JSX } from "preact";
import { Address, Badge, Empty, Loaded, PageHeader } from "../components/basics";
import { ObjectLink } from "../components/events";
import { age } from "../format";
import { usePoll } from "../poll";
import { applicationHref, href, useView } from "../route";
import type { Service } from "../types";
import { urlsOf, useRouting } from "../urls";
import { getWorkload, hasRollouts, kindNamed, servicesOf, type Workload } from "../workloads";
import { Actions } from "./application/actions";
import { EventsTab, TrapsTab } from "./application/events";
import { GrantsTab } from "./application/grants";
import { HistoryTab } from "./application/history";
import { LogsTab } from "./application/logs";
import { SummaryTab } from "./application/summary";
import { YamlTab } from "./application/yaml";

const TABS: [name: string, title: string, Tab: ComponentType<{ workload: Workload; services?: Service[] }>][] = [
    ["summary", "Summary", SummaryTab],
    ["logs", "Logs", LogsTab],
    ["history", "History", HistoryTab],
    ["events", "Events", EventsTab],
    ["traps", "Traps", TrapsTab],
    ["grants", "Imports and grants", GrantsTab],
    ["yaml", "YAML", YamlTab],
];

function Owner({ workload: { metadata } }: { workload: Workload }): JSX.Element | null {
    const owner = metadata.ownerReferences?.[0];
    if (!owner) return null;
    const hash = owner.kind === "ReplicaSet" && metadata.labels?.["pod-template-hash"];
    const { kind, name } = hash ? { kind: "Deployment", name: owner.name.replace(`-${hash}`, "") } : owner;
    return (
        <span>
            Part of <ObjectLink kind={kind} name={name} namespace={metadata.namespace} />
        </span>
    );
}

export function ApplicationPage(): JSX.Element {
    const [, namespace = "", kindName = "", name = "", selected = "summary"] = useView().path;
    const kind = kindNamed(kindName);
    const polled = usePoll(kind ? "workload" : null, () => getWorkload(kind ?? "Pod", namespace, name), 1000);
    const routing = useRouting(namespace);
    if (!kind || polled.error?.status === 404) {
        return (
            <>
                <PageHeader title={name} />
                <Empty title="Not found">
                    Namespace {namespace} has no {kindName} of this name.{" "}
                    <a href={href(["applications"])}>Show all applications</a>
                </Empty>
            </>
        );
    }
    function content(workload: Workload): JSX.Element {
        const services = routing.data && servicesOf(workload, routing.data.services);
        const tabs = TABS.filter(([tab]) => tab !== "history" || hasRollouts(workload));
        const [current, , Tab] = tabs.find(([tab]) => tab === selected) ?? ["summary", "", SummaryTab];
        const subtitle = (
            <span class="row">
                <span>
                    {kind} in {namespace}, created {age(workload.metadata.creationTimestamp)} ago
                </span>
                <Owner workload={workload} />
                {urlsOf(services ?? [], routing.data).map((url) => (
                    <Address key={url} url={url} />
                ))}
            </span>
        );
        return (
            <>
                <PageHeader
                    title={
                        <>
                            {name} <Badge {...workload.status} />
                        </>
                    }
                    subtitle={subtitle}
                >
                    <Actions workload={workload} />
                </PageHeader>
                <nav class="tabs" aria-label="Application">
                    {tabs.map(([tab, title]) => (
                        <a
                            key={tab}
                            href={applicationHref(namespace, kindName, name, tab)}
                            aria-current={tab === current ? "page" : undefined}
                        >
                            {title}
                        </a>
                    ))}
                </nav>
                <Tab workload={workload} services={services} />
            </>
        );
    }
    return <Loaded of={polled}>{content}</Loaded>;
}

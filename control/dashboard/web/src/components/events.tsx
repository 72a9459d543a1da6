// A table of Kubernetes events.

import type { JSX } from "preact";
import { age, integer } from "../format";
import { eventTime } from "../objects";
import { applicationHref } from "../route";
import type { ClusterEvent } from "../types";
import { kindNamed } from "../workloads";
import { Badge, Table } from "./basics";

export function ObjectLink({ kind, name, namespace = "" }: ClusterEvent["involvedObject"]): JSX.Element {
    const text = `${kind.toLowerCase()}/${name}`;
    return kindNamed(kind) && namespace ? (
        <a href={applicationHref(namespace, kind, name)}>{text}</a>
    ) : (
        <span>{text}</span>
    );
}

export function EventTable({ events, initialRows }: { events: ClusterEvent[]; initialRows?: number }): JSX.Element {
    return (
        <Table
            columns={["Reason", "Object", "Message", "Count>", "Age>"]}
            rows={events}
            initialRows={initialRows}
            rowKey={({ metadata }) => metadata.uid}
            cells={(event) => [
                <Badge label={event.reason ?? "Unknown"} tone={event.type === "Warning" ? "warn" : "muted"} />,
                <ObjectLink {...event.involvedObject} />,
                <span class="message" title={event.message}>
                    {event.message?.split("\n")[0]}
                </span>,
                integer(event.count ?? 1),
                age(eventTime(event)),
            ]}
        />
    );
}

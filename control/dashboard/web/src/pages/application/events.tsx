// An application's events, and among them its traps with their backtraces.

import type { JSX } from "preact";
import { collection, list } from "../../api";
import { Card, Empty, Loaded } from "../../components/basics";
import { EventTable, ObjectLink } from "../../components/events";
import { age } from "../../format";
import { eventTime, newestFirst } from "../../objects";
import { type Polled, usePoll } from "../../poll";
import type { ClusterEvent } from "../../types";
import { listRevisions, type Workload } from "../../workloads";

const TRAPS_MAX = 50;

/** Pods are matched by name, so that the events of deleted ones are included. */
async function listEvents(workload: Workload): Promise<ClusterEvent[]> {
    const { kind, metadata } = workload;
    const [events, revisions] = await Promise.all([
        list<ClusterEvent>(collection("v1", "events", metadata.namespace)),
        kind === "Deployment" ? listRevisions(workload) : [],
    ]);
    const owners =
        kind === "Deployment"
            ? revisions.map((revision) => revision.metadata.name)
            : kind === "Pod"
              ? []
              : [metadata.name];
    // A generated name is the owner's, cut to 58 characters with its hyphen, and a suffix.
    const prefixes = owners.map((owner) => `${owner}-`.slice(0, 58));
    const isOwnPod = (name: string): boolean =>
        prefixes.some((prefix) => name.startsWith(prefix) && !name.includes("-", prefix.length));
    const isRelated = ({ involvedObject: about }: ClusterEvent): boolean =>
        (about.kind === kind && about.name === metadata.name) ||
        (about.kind === "ReplicaSet" && owners.includes(about.name)) ||
        (about.kind === "Pod" && isOwnPod(about.name));
    return newestFirst(events.filter(isRelated));
}

function useEvents(workload: Workload): Polled<ClusterEvent[]> {
    return usePoll("events", () => listEvents(workload));
}

export function EventsTab({ workload }: { workload: Workload }): JSX.Element {
    return (
        <Card title="Events">
            <Loaded of={useEvents(workload)}>
                {(events) =>
                    events.length ? (
                        <EventTable events={events} />
                    ) : (
                        <Empty title="No events">Events are kept for an hour.</Empty>
                    )
                }
            </Loaded>
        </Card>
    );
}

export function TrapsTab({ workload }: { workload: Workload }): JSX.Element {
    function traps(events: ClusterEvent[]): JSX.Element {
        const found = events.filter(({ reason }) => reason === "Trapped" || reason === "OOMKilled").slice(0, TRAPS_MAX);
        if (!found.length)
            return (
                <Empty title="No traps in the last hour">
                    When a component panics or traps, its backtrace appears here.
                </Empty>
            );
        return (
            <div class="body">
                {found.map((event) => (
                    <div key={event.metadata.uid} class="trap">
                        <div class="row spread">
                            <ObjectLink {...event.involvedObject} />
                            <span class="subtle">{age(eventTime(event))} ago</span>
                        </div>
                        <pre>{event.message}</pre>
                    </div>
                ))}
            </div>
        );
    }
    return (
        <Card title="Traps" aside="Long backtraces are complete in the logs">
            <Loaded of={useEvents(workload)}>{traps}</Loaded>
        </Card>
    );
}

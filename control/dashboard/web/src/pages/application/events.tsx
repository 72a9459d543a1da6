// An application's events, and among them its traps with their backtraces.

import type { JSX } from "preact";
import { collection, list } from "../../api";
import { Card, Empty, Loaded } from "../../components/basics";
import { EventTable, ObjectLink } from "../../components/events";
import { age, count } from "../../format";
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

/** Groups trap events by their cause and backtrace, keeping their order. */
function groupTraps(events: ClusterEvent[]): [string, ClusterEvent[]][] {
    const groups = new Map<string, ClusterEvent[]>();
    for (const event of events.filter(({ reason }) => reason === "Trapped" || reason === "OOMKilled")) {
        const trace = event.message?.replace(/^[^:\n]* because (of a trap: )?/, "") ?? "";
        groups.set(trace, [...(groups.get(trace) ?? []), event]);
    }
    return [...groups].slice(0, TRAPS_MAX);
}

function Trap({ trace, events }: { trace: string; events: ClusterEvent[] }): JSX.Element | null {
    const [latest] = events;
    if (!latest) return null;
    const pods = new Set(events.map(({ involvedObject }) => involvedObject.name));
    return (
        <div class="trap">
            <p class="subtle">
                In {count(pods.size, "pod")}, most recently {age(eventTime(latest))} ago in{" "}
                <ObjectLink {...latest.involvedObject} />
            </p>
            <pre>{trace}</pre>
        </div>
    );
}

export function TrapsTab({ workload }: { workload: Workload }): JSX.Element {
    function traps(events: ClusterEvent[]): JSX.Element {
        const groups = groupTraps(events);
        if (!groups.length)
            return (
                <Empty title="No traps in the last hour">
                    When a component panics or traps, its backtrace appears here.
                </Empty>
            );
        return (
            <div class="body">
                {groups.map(([trace, group]) => (
                    <Trap key={trace} trace={trace} events={group} />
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

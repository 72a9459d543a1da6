// Derives states from pods, nodes and events.

import { sum } from "./format";
import type { ClusterEvent, ClusterNode, Condition, Pod, PodCounts, PodsByNode, PodState } from "./types";

export type Tone = "good" | "warn" | "bad" | "info" | "muted";

export interface Status {
    label: string;
    tone: Tone;
}

export const POD_STATES: Record<PodState, Status> = {
    ready: { label: "Ready", tone: "good" },
    pending: { label: "Not ready", tone: "warn" },
    failing: { label: "Failing", tone: "bad" },
    terminating: { label: "Terminating", tone: "muted" },
    completed: { label: "Completed", tone: "info" },
};

export function isTrue(conditions: Condition[] | undefined, type: string): boolean {
    return conditions?.some((condition) => condition.type === type && condition.status === "True") ?? false;
}

/** The reason for which a container of the pod does not run. */
function failure({ status }: Pod): string | undefined {
    const reasons = [...(status?.initContainerStatuses ?? []), ...(status?.containerStatuses ?? [])].map(
        ({ state }) =>
            state?.waiting?.reason ?? (state?.terminated?.exitCode ? (state.terminated.reason ?? "Error") : ""),
    );
    return reasons.find((reason) => !["", "ContainerCreating", "PodInitializing"].includes(reason));
}

/** Makes the same distinctions as `pod_state` in `src/pods.rs`. */
function podState(pod: Pod): PodState {
    if (pod.metadata.deletionTimestamp) return "terminating";
    if (pod.status?.phase === "Succeeded") return "completed";
    if (pod.status?.phase === "Failed") return "failing";
    if (isTrue(pod.status?.conditions, "Ready")) return "ready";
    return failure(pod) ? "failing" : "pending";
}

export function podStatus(pod: Pod): Status {
    const state = podState(pod);
    return { ...POD_STATES[state], label: (state === "failing" && failure(pod)) || POD_STATES[state].label };
}

export function nodeStatus(node: ClusterNode): Status {
    if (!isTrue(node.status?.conditions, "Ready")) return { label: "Not ready", tone: "bad" };
    const pressure = node.status?.conditions?.find(
        ({ type, status }) => type.endsWith("Pressure") && status === "True",
    );
    if (pressure) return { label: pressure.type, tone: "warn" };
    return node.spec?.unschedulable ? { label: "Cordoned", tone: "warn" } : { label: "Ready", tone: "good" };
}

export function totalPods(counts: PodCounts = {}): number {
    return sum(Object.values(counts));
}

export function countPods(pods: PodsByNode): Record<PodState, number> {
    const states = Object.keys(POD_STATES) as PodState[];
    const totals = states.map((state) => [state, sum(Object.values(pods).map(({ counts }) => counts[state] ?? 0))]);
    return Object.fromEntries(totals);
}

export function eventTime(event: ClusterEvent): string {
    return event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp;
}

export function newestFirst(events: ClusterEvent[]): ClusterEvent[] {
    return events.toSorted((one, other) => eventTime(other).localeCompare(eventTime(one)));
}

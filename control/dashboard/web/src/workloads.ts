// Presents Deployments, StatefulSets, DaemonSets, Jobs and pods alike, and reads and changes their revisions.

import { collection, get, list, listIfAllowed, query, send } from "./api";
import { isTrue, podStatus, type Status } from "./objects";
import type { Controller, Metadata, Pod, PodTemplate, Selector, Service } from "./types";

export const KINDS = {
    Deployment: "apps/v1",
    StatefulSet: "apps/v1",
    DaemonSet: "apps/v1",
    Job: "batch/v1",
    Pod: "v1",
};
export type Kind = keyof typeof KINDS;

export interface Workload {
    kind: Kind;
    object: Controller | Pod;
    metadata: Metadata;
    template: PodTemplate;
    /** The query parameters that list its pods. */
    podQuery: { labelSelector?: string; fieldSelector?: string };
    desired: number;
    ready: number;
    updated: number;
    isPaused: boolean;
    status: Status;
}

export function kindNamed(name: string): Kind | undefined {
    return (Object.keys(KINDS) as Kind[]).find((kind) => kind.toLowerCase() === name.toLowerCase());
}

export function kindPath(kind: Kind, namespace: string): string {
    return collection(KINDS[kind], `${kind.toLowerCase()}s`, namespace);
}

export function workloadPath({ kind, metadata }: Workload): string {
    return `${kindPath(kind, metadata.namespace)}/${metadata.name}`;
}

function selectorText({ matchLabels = {}, matchExpressions = [] }: Selector = {}): string {
    const expressions = matchExpressions.map(({ key, operator, values }) =>
        values?.length
            ? `${key} ${operator.toLowerCase()} (${values.join(",")})`
            : operator === "Exists"
              ? key
              : `!${key}`,
    );
    return [...Object.entries(matchLabels).map(([key, value]) => `${key}=${value}`), ...expressions].join(",");
}

function counts(
    kind: Kind,
    { spec, status = {} }: Controller,
): Record<"desired" | "ready" | "updated" | "total", number> {
    const [desired = 0, ready = 0, updated = 0, total = 0] =
        kind === "DaemonSet"
            ? [
                  status.desiredNumberScheduled,
                  status.numberReady,
                  status.updatedNumberScheduled,
                  status.currentNumberScheduled,
              ]
            : kind === "Job"
              ? [spec.completions ?? 1, status.succeeded]
              : [spec.replicas, status.readyReplicas, status.updatedReplicas, status.replicas];
    return { desired, ready, updated, total };
}

function controllerStatus(kind: Kind, object: Controller): Status {
    const { metadata, spec, status } = object;
    const { desired, ready, updated, total } = counts(kind, object);
    if (metadata.deletionTimestamp) return { label: "Terminating", tone: "muted" };
    if (isTrue(status?.conditions, "Failed")) return { label: "Failed", tone: "bad" };
    if (isTrue(status?.conditions, "Complete")) return { label: "Completed", tone: "muted" };
    if (isTrue(status?.conditions, "Suspended")) return { label: "Suspended", tone: "warn" };
    if (kind === "Job") return { label: "Running", tone: "info" };
    if (spec.paused) return { label: "Paused", tone: "warn" };
    if (desired === 0) {
        return {
            label: metadata.annotations?.["isopod.dev/replicas-when-awake"] ? "Sleeping" : "Stopped",
            tone: "muted",
        };
    }
    if (status?.conditions?.some(({ reason }) => reason === "ProgressDeadlineExceeded")) {
        return { label: "Rollout stalled", tone: "bad" };
    }
    if (ready === 0) return { label: "Unavailable", tone: "bad" };
    if (status?.observedGeneration !== metadata.generation || updated < total)
        return { label: "Rolling out", tone: "info" };
    return ready < desired ? { label: "Degraded", tone: "warn" } : { label: "Healthy", tone: "good" };
}

function toWorkload(kind: Kind, object: Controller | Pod): Workload {
    const { metadata } = object;
    if (kind === "Pod") {
        const pod = object as Pod;
        const status = podStatus(pod);
        const podQuery = { fieldSelector: `metadata.name=${metadata.name}` };
        const ready = Number(status.tone === "good");
        return {
            kind,
            object,
            metadata,
            template: pod,
            podQuery,
            desired: 1,
            ready,
            updated: 1,
            isPaused: false,
            status,
        };
    }
    const controller = object as Controller;
    const { template, selector, paused: isPaused = false } = controller.spec;
    const podQuery = { labelSelector: selectorText(selector) };
    const status = controllerStatus(kind, controller);
    return { kind, object, metadata, template, podQuery, isPaused, status, ...counts(kind, controller) };
}

export async function getWorkload(kind: Kind, namespace: string, name: string): Promise<Workload> {
    return toWorkload(kind, await get(`${kindPath(kind, namespace)}/${encodeURIComponent(name)}`));
}

/** All workloads except single pods, by namespace and name. */
export async function listWorkloads(namespace: string): Promise<Workload[]> {
    const lists = (["Deployment", "StatefulSet", "DaemonSet", "Job"] as const).map(async (kind) => {
        const objects = await (kind === "Deployment" ? list : listIfAllowed)<Controller>(kindPath(kind, namespace));
        return objects.map((object) => toWorkload(kind, object));
    });
    const key = ({ metadata }: Workload): string => `${metadata.namespace} ${metadata.name}`;
    return (await Promise.all(lists)).flat().sort((one, other) => (key(one) < key(other) ? -1 : 1));
}

/** The Services that select the workload's pods. */
export function servicesOf({ metadata, template }: Workload, services: Service[]): Service[] {
    return services.filter(({ metadata: { namespace }, spec: { selector } }) => {
        if (namespace !== metadata.namespace || !selector) return false;
        const terms = Object.entries(selector);
        return terms.length > 0 && terms.every(([key, value]) => template.metadata?.labels?.[key] === value);
    });
}

export function imagesOf({ spec }: PodTemplate): string[] {
    return [...spec.containers, ...(spec.initContainers ?? [])].map(({ image }) => image);
}

export interface Revision {
    number: number;
    metadata: Metadata;
    template: PodTemplate;
}

interface ControllerRevision {
    metadata: Metadata;
    revision: number;
    data: { spec: { template: PodTemplate } };
}

export function hasRollouts({ kind }: Workload): boolean {
    return KINDS[kind] === "apps/v1";
}

/** Newest first. */
export async function listRevisions(workload: Workload): Promise<Revision[]> {
    if (!hasRollouts(workload)) return [];
    const plural = workload.kind === "Deployment" ? "replicasets" : "controllerrevisions";
    const path = collection("apps/v1", plural, workload.metadata.namespace) + query(workload.podQuery);
    const revisions = (await list<Controller | ControllerRevision>(path)).map((item) => {
        const { metadata } = item;
        if ("data" in item) return { metadata, number: item.revision, template: item.data.spec.template };
        return {
            metadata,
            number: Number(metadata.annotations?.["deployment.kubernetes.io/revision"]),
            template: item.spec.template,
        };
    });
    return revisions
        .filter(({ metadata }) => metadata.ownerReferences?.some(({ uid }) => uid === workload.metadata.uid))
        .sort((one, other) => other.number - one.number);
}

const MERGE = "application/merge-patch+json";

export async function scale(workload: Workload, replicas: number): Promise<void> {
    await send("PATCH", `${workloadPath(workload)}/scale`, { spec: { replicas } }, MERGE);
}

export async function restart(workload: Workload): Promise<void> {
    const annotations = { "kubectl.kubernetes.io/restartedAt": new Date().toISOString() };
    await send("PATCH", workloadPath(workload), { spec: { template: { metadata: { annotations } } } }, MERGE);
}

export async function rollBack(workload: Workload, revision: Revision): Promise<void> {
    const template: PodTemplate & { $patch?: string } = structuredClone(revision.template);
    delete template.$patch;
    delete template.metadata?.labels?.["pod-template-hash"];
    const patch = [{ op: "replace", path: "/spec/template", value: template }];
    await send("PATCH", workloadPath(workload), patch, "application/json-patch+json");
}

export async function remove(workload: Workload): Promise<void> {
    const options = { propagationPolicy: "Background", preconditions: { uid: workload.metadata.uid } };
    await send("DELETE", workloadPath(workload), options);
}

// The fields of API objects and of the dashboard's routes that the page reads.

export type Labels = Record<string, string>;

export interface Metadata {
    name: string;
    namespace: string;
    uid: string;
    creationTimestamp: string;
    deletionTimestamp?: string;
    generation?: number;
    labels?: Labels;
    annotations?: Labels;
    ownerReferences?: { kind: string; name: string; uid: string }[];
    managedFields?: unknown;
}

export interface Condition {
    type: string;
    status: string;
    reason?: string;
    message?: string;
}

export interface KeyReference {
    name: string;
    key: string;
}

export interface EnvVar {
    name: string;
    value?: string;
    valueFrom?: { secretKeyRef?: KeyReference; configMapKeyRef?: KeyReference; fieldRef?: { fieldPath: string } };
}

export interface Container {
    name: string;
    image: string;
    env?: EnvVar[];
    envFrom?: { secretRef?: { name: string }; configMapRef?: { name: string } }[];
    ports?: { containerPort: number; protocol?: string }[];
    volumeMounts?: { name: string; mountPath: string; readOnly?: boolean }[];
    resources?: { limits?: Labels };
}

export interface PodSpec {
    containers: Container[];
    initContainers?: Container[];
    nodeName?: string;
    serviceAccountName?: string;
}

export interface PodTemplate {
    metadata?: { labels?: Labels; annotations?: Labels };
    spec: PodSpec;
}

export interface ContainerStatus {
    restartCount: number;
    state?: { waiting?: { reason?: string }; terminated?: { reason?: string; exitCode: number } };
}

export interface Pod {
    metadata: Metadata;
    spec: PodSpec;
    status?: {
        phase?: string;
        podIP?: string;
        conditions?: Condition[];
        containerStatuses?: ContainerStatus[];
        initContainerStatuses?: ContainerStatus[];
    };
}

export interface Selector {
    matchLabels?: Labels;
    matchExpressions?: { key: string; operator: string; values?: string[] }[];
}

type Counter =
    | "observedGeneration"
    | "replicas"
    | "readyReplicas"
    | "updatedReplicas"
    | "desiredNumberScheduled"
    | "currentNumberScheduled"
    | "updatedNumberScheduled"
    | "numberReady"
    | "succeeded";

/** A Deployment, ReplicaSet, StatefulSet, DaemonSet or Job. */
export interface Controller {
    metadata: Metadata;
    spec: { replicas?: number; completions?: number; paused?: boolean; selector?: Selector; template: PodTemplate };
    status?: Partial<Record<Counter, number>> & { conditions?: Condition[] };
}

export interface Service {
    metadata: Metadata;
    spec: { selector?: Labels; ports?: { port: number }[] };
    status?: { loadBalancer?: { ingress?: { ip?: string; hostname?: string }[] } };
}

interface IngressBackend {
    service?: { name: string };
}

export interface Ingress {
    metadata: Metadata;
    spec: {
        tls?: { hosts?: string[] }[];
        rules?: { host?: string; http?: { paths: { path?: string; backend: IngressBackend }[] } }[];
    };
    status?: { loadBalancer?: { ingress?: { ip?: string }[] } };
}

export interface HttpRoute {
    metadata: Metadata;
    spec: {
        hostnames?: string[];
        rules?: { matches?: { path?: { value?: string } }[]; backendRefs?: { name: string; namespace?: string }[] }[];
    };
}

export interface ClusterNode {
    metadata: Metadata;
    spec?: { unschedulable?: boolean };
    status?: { conditions?: Condition[]; capacity?: Labels; allocatable?: Labels };
}

export interface ClusterEvent {
    metadata: Metadata;
    involvedObject: { kind: string; name: string; namespace?: string; uid?: string };
    type?: string;
    reason?: string;
    message?: string;
    count?: number;
    lastTimestamp?: string;
    eventTime?: string;
}

export interface Usage {
    cpu: string;
    memory: string;
}

export interface Viewer {
    user: string;
    namespaces: string[];
    allNamespaces: boolean;
    nodes: boolean;
    members: boolean;
}

export interface MemberList {
    term: number;
    warning?: string;
    members: {
        id: number;
        name: string;
        role: string;
        leader: boolean;
        state: string;
        behind?: number;
        apiAddress: string;
    }[];
}

export type PodState = "ready" | "pending" | "failing" | "terminating" | "completed";
export type PodTile = [namespace: string, name: string, state: PodState];
export type PodCounts = Partial<Record<PodState, number>>;
export type PodsByNode = Record<string, { counts: PodCounts; pods: PodTile[] }>;

/** Per second, and milliseconds. */
export interface Rates {
    requests: number;
    errors: number;
    p50: number | null;
    p95: number | null;
    p99: number | null;
}

export interface Point extends Rates {
    at: number;
}

export type Caller =
    { type: "ingress" | "external" | "other" } | { type: "workload"; namespace: string; kind: string; name: string };

export interface Edge extends Rates {
    from: Caller;
    namespace: string;
    service: string;
    connections: number;
}

export interface Traffic {
    now: number;
    points: Point[];
    edges: Edge[];
    missingNodes: number;
    truncated: boolean;
}

export interface TimelineEntry {
    id: string;
    at: number;
    kind: "election" | "nodeLost" | "nodeReady" | "podsReplaced" | "fault";
    text: string;
}

export interface Image {
    repository: string;
    digest: string;
    tags: string[];
    size: number;
    platform: string | null;
    imports?: string[] | null;
    pushed: string | null;
}

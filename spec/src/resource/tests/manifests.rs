//! A sample object of every kind, for the invariant tests.

use serde_json::Value;

use crate::registry;
use crate::resource::Kind;

/// One manifest of each kind, with the fields that its defaults and validation use.
const MANIFESTS: &[(&str, &str)] = &[
    ("v1/ConfigMap", "{metadata: {name: a}, data: {a: b}, binaryData: {c: AA==}, immutable: true}"),
    ("v1/Endpoints", "{metadata: {name: a}, subsets: [{addresses: [{ip: 127.42.0.2}], ports: [{port: 80}]}]}"),
    ("v1/Event", "{metadata: {name: a}, involvedObject: {kind: Pod, namespace: default}, series: {count: 2}, count: 3}"),
    (
        "v1/LimitRange",
        "{metadata: {name: a}, spec: {limits: [{type: Container, max: {cpu: 1000m}, min: {memory: 1Mi}}]}}",
    ),
    ("v1/Namespace", "{metadata: {name: a}, spec: {finalizers: [kubernetes]}, status: {phase: Active}}"),
    ("v1/Node", "{metadata: {name: a}, spec: {taints: [{key: a, effect: NoSchedule}]}, status: {capacity: {cpu: '0.5'}}}"),
    (
        "v1/PersistentVolume",
        "{metadata: {name: a}, spec: {capacity: {storage: 1024Mi}, accessModes: [ReadWriteOnce], hostPath: {path: /a}}}",
    ),
    (
        "v1/PersistentVolumeClaim",
        "{metadata: {name: a}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1024Mi}}}}",
    ),
    (
        "v1/Pod",
        "
metadata: {name: a, labels: {a: b}, annotations: {c: d}, ownerReferences: [{apiVersion: v1, kind: Pod, name: a, uid: u}]}
spec:
  serviceAccount: s
  hostNetwork: true
  nodeName: n1
  initContainers: [{name: i, image: i, resources: {limits: {memory: 1024Ki}}}]
  containers:
  - {name: a, image: a, ports: [{containerPort: 80}], livenessProbe: {httpGet: {port: 80}},
     lifecycle: {preStop: {httpGet: {port: 80}}}, env: [{name: A, valueFrom: {fieldRef: {fieldPath: metadata.name}}}],
     resources: {limits: {cpu: '0.5'}}, volumeMounts: [{name: v, mountPath: /v}]}
  ephemeralContainers: [{name: e, image: e}]
  volumes:
  - {name: v}
  - {name: c, configMap: {name: c}}
  - {name: p, projected: {sources: [{serviceAccountToken: {path: t}}, {downwardAPI: {items: [{path: a, fieldRef: {fieldPath: metadata.name}}]}}]}}
status: {phase: Running, podIP: 127.42.0.2, containerStatuses: [{name: a, ready: true}]}
",
    ),
    (
        "v1/PodTemplate",
        "{metadata: {name: a}, template: {metadata: {labels: {a: b}}, spec: {containers: [{name: a, image: a}]}}}",
    ),
    (
        "v1/ReplicationController",
        "{metadata: {name: a}, spec: {replicas: 2, selector: {a: b}, template: {metadata: {labels: {a: b}}, \
         spec: {containers: [{name: a, image: a}]}}}, status: {replicas: 1}}",
    ),
    (
        "v1/ResourceQuota",
        "{metadata: {name: a}, spec: {hard: {cpu: 1000m}}, status: {used: {cpu: 500m}}}",
    ),
    ("v1/Secret", "{metadata: {name: a}, type: Opaque, data: {a: AA==}, stringData: {b: c}}"),
    (
        "v1/Service",
        "{metadata: {name: a}, spec: {type: LoadBalancer, clusterIP: 10.43.0.2, sessionAffinity: ClientIP, externalIPs: [192.0.2.1], \
         ports: [{port: 80, nodePort: 30000}]}, status: {loadBalancer: {ingress: [{ip: 192.0.2.2}]}}}",
    ),
    ("v1/ServiceAccount", "{metadata: {name: a}, automountServiceAccountToken: false}"),
    (
        "admissionregistration.k8s.io/v1/MutatingAdmissionPolicy",
        "{metadata: {name: a}, spec: {matchConstraints: {resourceRules: [{resources: [pods]}]}, reinvocationPolicy: Never, \
         mutations: [{patchType: JSONPatch, jsonPatch: {expression: '[]'}}]}}",
    ),
    (
        "admissionregistration.k8s.io/v1/MutatingAdmissionPolicyBinding",
        "{metadata: {name: a}, spec: {policyName: a, matchResources: {}}}",
    ),
    (
        "admissionregistration.k8s.io/v1/MutatingWebhookConfiguration",
        "{metadata: {name: a}, webhooks: [{name: a.b.c, sideEffects: None, admissionReviewVersions: [v1], clientConfig: {service: {namespace: a, name: a}}, rules: [{operations: [CREATE]}]}]}",
    ),
    (
        "admissionregistration.k8s.io/v1/ValidatingAdmissionPolicy",
        "{metadata: {name: a}, spec: {matchConstraints: {resourceRules: [{resources: [pods]}]}, \
         validations: [{expression: 'true'}]}, status: {observedGeneration: 1}}",
    ),
    (
        "admissionregistration.k8s.io/v1/ValidatingAdmissionPolicyBinding",
        "{metadata: {name: a}, spec: {policyName: a, validationActions: [Deny], matchResources: {}}}",
    ),
    (
        "admissionregistration.k8s.io/v1/ValidatingWebhookConfiguration",
        "{metadata: {name: a}, webhooks: [{name: a.b.c, sideEffects: None, admissionReviewVersions: [v1], clientConfig: {url: 'https://a'}, rules: [{operations: [CREATE]}]}]}",
    ),
    (
        "apiextensions.k8s.io/v1/CustomResourceDefinition",
        "{metadata: {name: as.example.com}, spec: {group: example.com, scope: Cluster, names: {plural: as, kind: A}, \
         versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}",
    ),
    (
        "apiregistration.k8s.io/v1/APIService",
        "{metadata: {name: v1.a.b}, spec: {group: a.b, version: v1, groupPriorityMinimum: 1, versionPriority: 1, \
         service: {namespace: a, name: a}}, status: {conditions: [{type: Available, status: 'False', reason: R}]}}",
    ),
    ("apps/v1/ControllerRevision", "{metadata: {name: a}, revision: 1, data: {spec: {template: {}}}}"),
    (
        "apps/v1/DaemonSet",
        "{metadata: {name: a}, spec: {updateStrategy: {rollingUpdate: {maxUnavailable: 1}}, selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, \
         spec: {containers: [{name: a, image: a}]}}}, status: {numberReady: 1}}",
    ),
    (
        "apps/v1/Deployment",
        "{metadata: {name: a}, spec: {replicas: 2, strategy: {rollingUpdate: {maxSurge: 1}}, selector: {matchLabels: {a: b}}, \
         template: {metadata: {labels: {a: b}}, spec: {containers: [{name: a, image: a}]}}}, status: {replicas: 1}}",
    ),
    (
        "apps/v1/ReplicaSet",
        "{metadata: {name: a}, spec: {replicas: 2, selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, \
         spec: {containers: [{name: a, image: a}]}}}, status: {replicas: 1}}",
    ),
    (
        "apps/v1/StatefulSet",
        "{metadata: {name: a}, spec: {replicas: 2, volumeClaimTemplates: [{metadata: {name: v}}], selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, \
         spec: {containers: [{name: a, image: a}]}}}, status: {replicas: 1}}",
    ),
    (
        "autoscaling/v2/HorizontalPodAutoscaler",
        "{metadata: {name: a}, spec: {maxReplicas: 3, scaleTargetRef: {kind: Deployment, name: a}}, status: {currentReplicas: 1}}",
    ),
    (
        "batch/v1/CronJob",
        "{metadata: {name: a}, spec: {schedule: '* * * * *', timeZone: Etc/UTC, jobTemplate: {spec: {template: {spec: \
         {restartPolicy: Never, containers: [{name: a, image: a}]}}}}}, status: {lastScheduleTime: '2026-01-01T00:00:00Z'}}",
    ),
    (
        "batch/v1/Job",
        "{metadata: {name: a}, spec: {completions: 2, podFailurePolicy: {rules: [{action: Ignore, onPodConditions: \
         [{type: DisruptionTarget}]}]}, template: {metadata: {labels: {a: b}}, spec: {restartPolicy: Never, \
         containers: [{name: a, image: a}]}}}, status: {active: 1}}",
    ),
    (
        "certificates.k8s.io/v1/CertificateSigningRequest",
        "{metadata: {name: a}, spec: {request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0=, usages: [client auth], \
         signerName: a.b/c}, status: {conditions: [{type: Approved, status: 'True'}]}}",
    ),
    ("coordination.k8s.io/v1/Lease", "{metadata: {name: a}, spec: {renewTime: '2026-01-01T00:00:00.123456Z'}}"),
    (
        "discovery.k8s.io/v1/EndpointSlice",
        "{metadata: {name: a}, addressType: IPv4, endpoints: [{addresses: [127.42.0.2]}], ports: [{port: 80}]}",
    ),
    (
        "flowcontrol.apiserver.k8s.io/v1/FlowSchema",
        "{metadata: {name: a}, spec: {priorityLevelConfiguration: {name: a}, rules: [{subjects: [{kind: User, user: {name: u}}], \
         resourceRules: [{verbs: [get], apiGroups: [''], resources: [pods], clusterScope: true}]}]}, \
         status: {conditions: [{type: Dangling, status: 'True'}]}}",
    ),
    (
        "flowcontrol.apiserver.k8s.io/v1/PriorityLevelConfiguration",
        "{metadata: {name: a}, spec: {type: Limited, limited: {limitResponse: {type: Queue, queuing: {queues: 8}}}}, \
         status: {conditions: [{type: a, status: 'True'}]}}",
    ),
    (
        "networking.k8s.io/v1/Ingress",
        "{metadata: {name: a}, spec: {rules: [{host: a.b, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: a, port: {number: 80}}}}]}}]}}",
    ),
    (
        "networking.k8s.io/v1/IngressClass",
        "{metadata: {name: a}, spec: {controller: a.b/c}}",
    ),
    (
        "networking.k8s.io/v1/IPAddress",
        "{metadata: {name: 10.43.0.2}, spec: {parentRef: {resource: services, namespace: a, name: a}}}",
    ),
    (
        "networking.k8s.io/v1/NetworkPolicy",
        "{metadata: {name: a}, spec: {podSelector: {}, ingress: [{ports: [{port: 80}]}], egress: [{to: [{podSelector: {}}]}]}}",
    ),
    ("networking.k8s.io/v1/ServiceCIDR", "{metadata: {name: a}, spec: {cidrs: [10.43.0.0/16]}}"),
    (
        "node.k8s.io/v1/RuntimeClass",
        "{metadata: {name: a}, handler: a, overhead: {podFixed: {cpu: 1000m}}}",
    ),
    (
        "policy/v1/PodDisruptionBudget",
        "{metadata: {name: a}, spec: {minAvailable: 50%, selector: {matchLabels: {a: b}}}, status: {expectedPods: 1}}",
    ),
    (
        "scheduling.k8s.io/v1/PriorityClass",
        "{metadata: {name: a}, value: 1}",
    ),
    ("storage.k8s.io/v1/CSIDriver", "{metadata: {name: a}, spec: {tokenRequests: [{audience: a}]}}"),
    ("storage.k8s.io/v1/CSINode", "{metadata: {name: a}, spec: {drivers: [{name: a, nodeID: a}]}}"),
    ("storage.k8s.io/v1/CSIStorageCapacity", "{metadata: {name: a}, storageClassName: a, capacity: 1024Mi}"),
    (
        "storage.k8s.io/v1/StorageClass",
        "{metadata: {name: a}, provisioner: a}",
    ),
    (
        "storage.k8s.io/v1/VolumeAttachment",
        "{metadata: {name: a}, spec: {attacher: a, nodeName: a, source: {persistentVolumeName: a}}, status: {attached: true}}",
    ),
    (
        "storage.k8s.io/v1/VolumeAttributesClass",
        "{metadata: {name: a}, driverName: a, parameters: {a: b}}",
    ),
    (
        "rbac.authorization.k8s.io/v1/ClusterRole",
        "{metadata: {name: a}, rules: [{verbs: [get], nonResourceURLs: [/metrics]}], \
         aggregationRule: {clusterRoleSelectors: [{matchLabels: {a: b}}]}}",
    ),
    (
        "rbac.authorization.k8s.io/v1/ClusterRoleBinding",
        "{metadata: {name: a}, roleRef: {kind: ClusterRole, name: a}, subjects: [{kind: User, name: u}]}",
    ),
    (
        "rbac.authorization.k8s.io/v1/Role",
        "{metadata: {name: a}, rules: [{verbs: [get], apiGroups: [''], resources: [pods]}]}",
    ),
    (
        "rbac.authorization.k8s.io/v1/RoleBinding",
        "{metadata: {name: a}, roleRef: {kind: Role, name: a}, subjects: [{kind: ServiceAccount, name: s}]}",
    ),
];

pub(super) fn each_kind() -> impl Iterator<Item = (&'static Kind, Value)> {
    MANIFESTS.iter().map(|(name, yaml)| {
        let (api_version, kind) = name.rsplit_once('/').unwrap();
        let kind = registry::builtin().by_kind(api_version, kind).unwrap();
        (&**kind, serde_saphyr::from_str(yaml).unwrap())
    })
}

#[test]
fn every_kind_has_a_manifest_here() {
    let known: Vec<String> = registry::builtin()
        .iter()
        .filter(|kind| kind.is_stored())
        .map(|kind| format!("{}/{}", kind.api_version(), kind.kind))
        .collect();
    let here: Vec<&str> = MANIFESTS.iter().map(|(name, _)| *name).collect();
    assert_eq!(here, known);
}

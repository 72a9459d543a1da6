//! A minimal object of each served kind. They only have to be stored, not to work.

/// A kind and the fields that its objects need besides a name.
pub(super) struct Sample {
    /// As kubectl lists it: `deployments.apps`.
    pub(super) resource: &'static str,
    /// `apiVersion` and `kind`.
    pub(super) is: [&'static str; 2],
    /// The remaining fields, in YAML. `NAME` stands for one of the names `one`, `two` and `three`.
    pub(super) fields: &'static str,
}

const fn sample(resource: &'static str, is: [&'static str; 2], fields: &'static str) -> Sample {
    Sample { resource, is, fields }
}

pub(super) const CORE: &[Sample] = &[
    sample("configmaps", ["v1", "ConfigMap"], "data: {a: b}"),
    sample("endpoints", ["v1", "Endpoints"], ""),
    sample(
        "events",
        ["v1", "Event"],
        "involvedObject: {kind: Pod, namespace: verbs, name: a}\nreason: Test\nmessage: text\ntype: Normal",
    ),
    sample("limitranges", ["v1", "LimitRange"], "spec: {limits: [{type: Container, max: {cpu: 1000}}]}"),
    sample("namespaces", ["v1", "Namespace"], "spec: {}"),
    sample("nodes", ["v1", "Node"], "spec: {}"),
    sample(
        "persistentvolumeclaims",
        ["v1", "PersistentVolumeClaim"],
        "spec: {storageClassName: none, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}",
    ),
    sample(
        "persistentvolumes",
        ["v1", "PersistentVolume"],
        "spec: {storageClassName: none, accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /a}}",
    ),
    sample(
        "pods",
        ["v1", "Pod"],
        "spec: {nodeSelector: {no: where}, containers: [{name: c, image: registry.local/a:v1}]}",
    ),
    sample(
        "podtemplates",
        ["v1", "PodTemplate"],
        "template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: registry.local/a:v1}]}}",
    ),
    sample(
        "replicationcontrollers",
        ["v1", "ReplicationController"],
        "spec: {replicas: 0, selector: {a: b}, template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: registry.local/a:v1}]}}}",
    ),
    sample("resourcequotas", ["v1", "ResourceQuota"], "spec: {hard: {pods: 1000}}"),
    sample("secrets", ["v1", "Secret"], "stringData: {a: b}"),
    sample("serviceaccounts", ["v1", "ServiceAccount"], ""),
    sample("services", ["v1", "Service"], "spec: {ports: [{port: 80}]}"),
];

pub(super) const WORKLOADS: &[Sample] = &[
    sample("controllerrevisions.apps", ["apps/v1", "ControllerRevision"], "revision: 1\ndata: {a: b}"),
    sample(
        "daemonsets.apps",
        ["apps/v1", "DaemonSet"],
        "spec: {selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, spec: {nodeSelector: {no: where}, containers: [{name: c, image: registry.local/a:v1}]}}}",
    ),
    sample(
        "deployments.apps",
        ["apps/v1", "Deployment"],
        "spec: {replicas: 0, selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: registry.local/a:v1}]}}}",
    ),
    sample(
        "replicasets.apps",
        ["apps/v1", "ReplicaSet"],
        "spec: {replicas: 0, selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: registry.local/a:v1}]}}}",
    ),
    sample(
        "statefulsets.apps",
        ["apps/v1", "StatefulSet"],
        "spec: {replicas: 0, selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: registry.local/a:v1}]}}}",
    ),
    sample(
        "horizontalpodautoscalers.autoscaling",
        ["autoscaling/v2", "HorizontalPodAutoscaler"],
        "spec: {maxReplicas: 3, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: none}}",
    ),
    sample(
        "cronjobs.batch",
        ["batch/v1", "CronJob"],
        "spec: {suspend: true, schedule: '0 0 1 1 *', jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: registry.local/a:v1}]}}}}}",
    ),
    sample(
        "jobs.batch",
        ["batch/v1", "Job"],
        "spec: {suspend: true, template: {spec: {restartPolicy: Never, containers: [{name: c, image: registry.local/a:v1}]}}}",
    ),
    sample(
        "poddisruptionbudgets.policy",
        ["policy/v1", "PodDisruptionBudget"],
        "spec: {minAvailable: 1, selector: {matchLabels: {a: b}}}",
    ),
    sample("leases.coordination.k8s.io", ["coordination.k8s.io/v1", "Lease"], "spec: {holderIdentity: me}"),
    sample(
        "events.events.k8s.io",
        ["events.k8s.io/v1", "Event"],
        "regarding: {kind: Pod, namespace: verbs, name: a}\neventTime: '2026-01-01T00:00:00.000000Z'\nreportingController: a.b/c\nreportingInstance: c\naction: Test\nreason: Test\ntype: Normal",
    ),
    sample("priorityclasses.scheduling.k8s.io", ["scheduling.k8s.io/v1", "PriorityClass"], "value: 1"),
    sample("runtimeclasses.node.k8s.io", ["node.k8s.io/v1", "RuntimeClass"], "handler: a"),
];

pub(super) const RULES: &[Sample] = &[
    sample(
        "mutatingadmissionpolicies.admissionregistration.k8s.io",
        ["admissionregistration.k8s.io/v1", "MutatingAdmissionPolicy"],
        "spec: {matchConstraints: {resourceRules: [{operations: [CREATE], apiGroups: [''], apiVersions: [v1], resources: [pods]}]}, reinvocationPolicy: Never, mutations: [{patchType: JSONPatch, jsonPatch: {expression: '[]'}}]}",
    ),
    sample(
        "mutatingadmissionpolicybindings.admissionregistration.k8s.io",
        ["admissionregistration.k8s.io/v1", "MutatingAdmissionPolicyBinding"],
        "spec: {policyName: a}",
    ),
    sample(
        "mutatingwebhookconfigurations.admissionregistration.k8s.io",
        ["admissionregistration.k8s.io/v1", "MutatingWebhookConfiguration"],
        "webhooks: []",
    ),
    sample(
        "validatingadmissionpolicies.admissionregistration.k8s.io",
        ["admissionregistration.k8s.io/v1", "ValidatingAdmissionPolicy"],
        "spec: {matchConstraints: {resourceRules: [{operations: [CREATE], apiGroups: [''], apiVersions: [v1], resources: [pods]}]}, validations: [{expression: 'true'}]}",
    ),
    sample(
        "validatingadmissionpolicybindings.admissionregistration.k8s.io",
        ["admissionregistration.k8s.io/v1", "ValidatingAdmissionPolicyBinding"],
        "spec: {policyName: a, validationActions: [Deny]}",
    ),
    sample(
        "validatingwebhookconfigurations.admissionregistration.k8s.io",
        ["admissionregistration.k8s.io/v1", "ValidatingWebhookConfiguration"],
        "webhooks: []",
    ),
    sample(
        "customresourcedefinitions.apiextensions.k8s.io",
        ["apiextensions.k8s.io/v1", "CustomResourceDefinition"],
        "spec: {group: example.com, scope: Cluster, names: {plural: NAME, kind: NAME}, versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}",
    ),
    sample(
        "apiservices.apiregistration.k8s.io",
        ["apiregistration.k8s.io/v1", "APIService"],
        "spec: {group: NAME.example.com, version: v1, groupPriorityMinimum: 1, versionPriority: 1, service: {namespace: a, name: a}}",
    ),
    sample(
        "certificatesigningrequests.certificates.k8s.io",
        ["certificates.k8s.io/v1", "CertificateSigningRequest"],
        "spec: {signerName: example.com/none, usages: [client auth], request: \
         LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlHTE1EOENBUUF3RERFS01BZ0dBMVVFQXd3QllUQ\
         XFNQVVHQXl0bGNBTWhBQkUvY0RDTWVGb0pybVpqTUw1OQp2SEZubncvUUkxeE5NTlRDTitISitlQUVvQUF3QlFZRE\
         syVndBMEVBSHA1b2VpcWxPSEVqQXBMSUZzeUd1VkxLCmpuYUFYYWN2TnVVSTZ4Q1RXU3J0bXYyME1IcVp1TnBSMVR\
         1OUd3Z2M3YjV2ZjVnOXIrRk5pYWN0aW56ZkJRPT0KLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==}",
    ),
    sample(
        "flowschemas.flowcontrol.apiserver.k8s.io",
        ["flowcontrol.apiserver.k8s.io/v1", "FlowSchema"],
        "spec: {priorityLevelConfiguration: {name: a}}",
    ),
    sample(
        "prioritylevelconfigurations.flowcontrol.apiserver.k8s.io",
        ["flowcontrol.apiserver.k8s.io/v1", "PriorityLevelConfiguration"],
        "spec: {type: Exempt}",
    ),
    sample(
        "clusterrolebindings.rbac.authorization.k8s.io",
        ["rbac.authorization.k8s.io/v1", "ClusterRoleBinding"],
        "roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: a}",
    ),
    sample(
        "clusterroles.rbac.authorization.k8s.io",
        ["rbac.authorization.k8s.io/v1", "ClusterRole"],
        "rules: []",
    ),
    sample(
        "rolebindings.rbac.authorization.k8s.io",
        ["rbac.authorization.k8s.io/v1", "RoleBinding"],
        "roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: a}",
    ),
    sample(
        "roles.rbac.authorization.k8s.io",
        ["rbac.authorization.k8s.io/v1", "Role"],
        "rules: [{apiGroups: [''], resources: [pods], verbs: [get]}]",
    ),
];

pub(super) const NETWORK_AND_STORAGE: &[Sample] = &[
    sample(
        "endpointslices.discovery.k8s.io",
        ["discovery.k8s.io/v1", "EndpointSlice"],
        "addressType: IPv4\nendpoints: []",
    ),
    sample(
        "ingressclasses.networking.k8s.io",
        ["networking.k8s.io/v1", "IngressClass"],
        "spec: {controller: a.b/c}",
    ),
    sample(
        "ingresses.networking.k8s.io",
        ["networking.k8s.io/v1", "Ingress"],
        "spec: {defaultBackend: {service: {name: a, port: {number: 80}}}}",
    ),
    sample(
        "ipaddresses.networking.k8s.io",
        ["networking.k8s.io/v1", "IPAddress"],
        "spec: {parentRef: {resource: services, namespace: a, name: a}}",
    ),
    sample(
        "networkpolicies.networking.k8s.io",
        ["networking.k8s.io/v1", "NetworkPolicy"],
        "spec: {podSelector: {matchLabels: {no: pod}}}",
    ),
    sample(
        "servicecidrs.networking.k8s.io",
        ["networking.k8s.io/v1", "ServiceCIDR"],
        "spec: {cidrs: [192.0.2.0/24]}",
    ),
    sample("csidrivers.storage.k8s.io", ["storage.k8s.io/v1", "CSIDriver"], "spec: {attachRequired: false}"),
    sample("csinodes.storage.k8s.io", ["storage.k8s.io/v1", "CSINode"], "spec: {drivers: []}"),
    sample(
        "csistoragecapacities.storage.k8s.io",
        ["storage.k8s.io/v1", "CSIStorageCapacity"],
        "storageClassName: a",
    ),
    sample("storageclasses.storage.k8s.io", ["storage.k8s.io/v1", "StorageClass"], "provisioner: a.b/c"),
    sample(
        "volumeattachments.storage.k8s.io",
        ["storage.k8s.io/v1", "VolumeAttachment"],
        "spec: {attacher: a, nodeName: a, source: {persistentVolumeName: a}}",
    ),
    sample(
        "volumeattributesclasses.storage.k8s.io",
        ["storage.k8s.io/v1", "VolumeAttributesClass"],
        "driverName: a\nparameters: {a: b}",
    ),
];

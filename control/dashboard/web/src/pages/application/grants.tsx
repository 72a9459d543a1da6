// What an application's components import, and what its pods are granted.

import type { ComponentChildren, JSX } from "preact";
import { Card, Chips, Empty, Loaded, Table } from "../../components/basics";
import { usePoll } from "../../poll";
import { listImages, parseReference, refersTo } from "../../registry";
import type { Container, EnvVar, PodTemplate } from "../../types";
import type { Workload } from "../../workloads";
import { looksSecret, readSecret, Reveal } from "./secrets";

function Imports({ container: { name, image } }: { container: Container }): JSX.Element {
    const repository = parseReference(image)?.repository;
    const images = usePoll(image, async () => (repository ? listImages(repository) : []), 30_000);
    return (
        <Card title={`Imports of ${name}`} aside={<code>{image}</code>}>
            <Loaded of={images}>
                {(all) => {
                    const imports = all.find((candidate) => refersTo(image, candidate))?.imports;
                    if (imports?.length)
                        return (
                            <div class="body">
                                <Chips items={imports.toSorted()} />
                            </div>
                        );
                    return (
                        <Empty title="No imports are recorded">
                            The cluster's registry lists them for the components that it stores.
                        </Empty>
                    );
                }}
            </Loaded>
        </Card>
    );
}

/** Each kind of grant, its values, and what applies without any. */
function grantsOf({ metadata, spec }: PodTemplate): [string, string[], string][] {
    const annotated = (name: string): string[] => metadata?.annotations?.[`isopod.dev/${name}`]?.split(/\s*,\s*/) ?? [];
    const each = (values: (container: Container) => string[] | undefined): string[] => [
        ...new Set(spec.containers.flatMap((container) => values(container) ?? [])),
    ];
    return [
        ["External hosts", annotated("egress"), "None by annotation"],
        ["Key-value stores", annotated("key-value-stores"), "Only its own default store"],
        ["SQLite databases", annotated("sqlite-databases"), "None"],
        ["Blob stores", annotated("blob-stores"), "None"],
        [
            "Directories",
            each(({ volumeMounts }) =>
                volumeMounts?.map(({ mountPath, readOnly }) => mountPath + (readOnly ? " (read-only)" : "")),
            ),
            "None",
        ],
        [
            "Ports",
            each(({ ports }) => ports?.map(({ containerPort, protocol = "TCP" }) => `${containerPort}/${protocol}`)),
            "None declared",
        ],
        [
            "Limits",
            each(({ resources }) => Object.entries(resources?.limits ?? {}).map((limit) => limit.join(" "))),
            "None",
        ],
        ["Service account", [spec.serviceAccountName ?? "default"], ""],
    ];
}

function variableCells(namespace: string, variable: EnvVar): ComponentChildren[] {
    const { name, value = "", valueFrom } = variable;
    const { secretKeyRef: secret, configMapKeyRef: configMap, fieldRef: field } = valueFrom ?? {};
    if (secret)
        return [
            `Secret ${secret.name}, key ${secret.key}`,
            <Reveal name={name} read={() => readSecret(namespace, secret)} />,
        ];
    if (configMap) return [`ConfigMap ${configMap.name}, key ${configMap.key}`, ""];
    if (valueFrom) return [field ? `Field ${field.fieldPath}` : "The container's resources", ""];
    return [
        "Literal",
        looksSecret(variable) ? <Reveal name={name} read={async () => value} /> : <code class="message">{value}</code>,
    ];
}

function Environment({
    container: { name, env = [], envFrom = [] },
    namespace,
}: {
    container: Container;
    namespace: string;
}): JSX.Element {
    const sources = envFrom.map(({ secretRef, configMapRef }) =>
        secretRef ? `Secret ${secretRef.name}` : `ConfigMap ${configMapRef?.name}`,
    );
    return (
        <Card title={`Environment of ${name}`} aside={sources.length > 0 && `Also all keys of ${sources.join(", ")}`}>
            {env.length ? (
                <Table
                    columns={["Name", "Source", "Value"]}
                    rows={env}
                    rowKey={(variable) => JSON.stringify(variable)}
                    cells={(variable) => [<b>{variable.name}</b>, ...variableCells(namespace, variable)]}
                />
            ) : (
                <Empty title="No variables are set by name" />
            )}
        </Card>
    );
}

export function GrantsTab({ workload: { template, metadata } }: { workload: Workload }): JSX.Element {
    const { containers } = template.spec;
    return (
        <>
            <div class="columns">
                <Card title="Grants">
                    <Table
                        columns={["Resource", "Granted"]}
                        rows={grantsOf(template)}
                        rowKey={([name]) => name}
                        cells={([name, values, fallback]) => [
                            name,
                            values.length ? <Chips items={values} /> : <span class="subtle">{fallback}</span>,
                        ]}
                    />
                </Card>
                {containers.map((container) => (
                    <Imports key={container.name} container={container} />
                ))}
            </div>
            {containers.map((container) => (
                <Environment key={container.name} container={container} namespace={metadata.namespace} />
            ))}
        </>
    );
}

// The images in the cluster's registry, and the workloads that use them.

import type { ComponentChildren, JSX } from "preact";
import { Card, Chips, Empty, Loaded, matches, PageHeader, PollError, Search, Table } from "../components/basics";
import { DeployButton } from "../components/deploy";
import { age, bytes, count, NONE, sum } from "../format";
import { usePoll } from "../poll";
import { listImages, refersTo } from "../registry";
import { applicationHref, useView } from "../route";
import type { Image } from "../types";
import { imagesOf, listWorkloads, type Workload } from "../workloads";

function Imports({ imports }: { imports: string[] }): JSX.Element {
    const packages = [...new Set(imports.map((name) => name.replace(/[/@].*/, "")))];
    return (
        <details>
            <summary>
                {count(imports.length, "import")} <span class="subtle">{packages.join(", ")}</span>
            </summary>
            <Chips items={imports} />
        </details>
    );
}

function Users({ image, workloads }: { image: Image; workloads: Workload[] }): JSX.Element {
    const users = workloads.filter(({ template }) =>
        imagesOf(template).some((reference) => refersTo(reference, image)),
    );
    if (!users.length) return <span class="subtle">No workload</span>;
    return (
        <span class="chips">
            {users.map(({ kind, metadata: { uid, namespace, name } }) => (
                <a key={uid} href={applicationHref(namespace, kind, name)}>
                    {namespace}/{name}
                </a>
            ))}
        </span>
    );
}

export function ArtifactsPage(): JSX.Element {
    const {
        namespace,
        parameters: { q },
    } = useView();
    const images = usePoll("images", () => listImages(), 5000);
    const workloads = usePoll(`workloads/${namespace}`, () => listWorkloads(namespace), 5000);
    const cells = (image: Image): ComponentChildren[] => [
        <span class="two-lines">
            <b>{image.repository}</b>
            <small title={image.digest}>{image.digest.slice(0, 19)}</small>
        </span>,
        image.tags.length ? <Chips items={image.tags} /> : <span class="subtle">Untagged</span>,
        image.platform ?? NONE,
        image.imports?.length ? <Imports imports={image.imports.toSorted()} /> : NONE,
        workloads.data && <Users image={image} workloads={workloads.data} />,
        bytes(image.size),
        image.pushed ? age(image.pushed) : NONE,
    ];
    const columns = [
        "Repository",
        "Tags",
        "Platform",
        "Imports",
        namespace ? `Used in ${namespace} by` : "Used by",
        "Size>",
        "Age>",
    ];
    const subtitle =
        images.data &&
        `${count(images.data.length, "image")} in registry.local, ${bytes(sum(images.data.map(({ size }) => size)))}`;
    return (
        <>
            <PageHeader title="Artifacts" subtitle={subtitle}>
                <Search label="Search artifacts" />
                <DeployButton />
            </PageHeader>
            <PollError of={workloads} />
            <Card>
                <Loaded of={images}>
                    {(all) => {
                        const rows = all.filter(({ repository, digest, tags, imports }) =>
                            matches(q, repository, digest, ...tags, ...(imports ?? [])),
                        );
                        if (rows.length)
                            return (
                                <Table
                                    columns={columns}
                                    rows={rows}
                                    rowKey={({ repository, digest }) => repository + digest}
                                    cells={cells}
                                />
                            );
                        if (all.length)
                            return (
                                <Empty title="No matches">No repository, tag, digest or import contains “{q}”.</Empty>
                            );
                        return (
                            <Empty title="No artifacts yet">
                                Add one with <code>isopod push app.wasm</code>.
                            </Empty>
                        );
                    }}
                </Loaded>
            </Card>
        </>
    );
}

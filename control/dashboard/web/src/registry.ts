// Lists the images in the cluster's registry, and pushes and deploys a WebAssembly file.

import { collection, get, query, request, send, toApiError } from "./api";
import type { Controller, Image } from "./types";
import { type Outline, servesHttp } from "./wasm";
import { kindPath } from "./workloads";

const HOST = "registry.local";
const MANIFEST_TYPE = "application/vnd.oci.image.manifest.v1+json";

export async function listImages(repository?: string): Promise<Image[]> {
    const images: Image[] = [];
    for (let path: string | undefined = `/v2/_isopod/images${query({ repository })}`; path;) {
        const response = await request(path);
        images.push(...((await response.json()) as { images: Image[] }).images);
        path = /<(\/v2\/[^>]*)>/.exec(response.headers.get("Link") ?? "")?.[1];
    }
    return images;
}

/** The parts of a reference to the cluster's registry. */
export function parseReference(reference: string): { repository: string; tag: string; digest?: string } | undefined {
    const [, repository, tag = "latest", digest] =
        /^registry\.local\/([^:@]+)(?::([^@]+))?(?:@(.+))?$/.exec(reference) ?? [];
    return repository ? { repository, tag, digest } : undefined;
}

export function refersTo(reference: string, image: Image): boolean {
    const parts = parseReference(reference);
    if (parts?.repository !== image.repository) return false;
    return parts.digest ? parts.digest === image.digest : image.tags.includes(parts.tag);
}

interface Descriptor {
    mediaType: string;
    digest: string;
    size: number;
}

async function pushBlob(repository: string, mediaType: string, body: Uint8Array<ArrayBuffer>): Promise<Descriptor> {
    const hash = new Uint8Array(await crypto.subtle.digest("SHA-256", body));
    const digest = `sha256:${[...hash].map((byte) => byte.toString(16).padStart(2, "0")).join("")}`;
    await request(`/v2/${repository}/blobs/uploads/?digest=${digest}`, {
        method: "POST",
        body,
        type: "application/octet-stream",
    });
    return { mediaType, digest, size: body.length };
}

export interface Upload {
    wasm: Uint8Array<ArrayBuffer>;
    outline: Outline;
}

/** Pushes in the layout of `isopod push`, under a tag derived from the content. Returns the image's reference. */
async function push({ wasm, outline }: Upload, namespace: string, name: string): Promise<string> {
    const repository = (await get<{ prefix: string }>(`/v2/_isopod/prefix${query({ namespace })}`)).prefix + name;
    const layer = await pushBlob(repository, "application/wasm", wasm);
    const { isComponent, imports, exports } = outline;
    const description = JSON.stringify({
        architecture: "wasm",
        component: isComponent ? { exports, imports } : undefined,
        created: "1970-01-01T00:00:00Z",
        layerDigests: [layer.digest],
        os: isComponent ? "wasip2" : "wasip1",
    });
    const config = await pushBlob(
        repository,
        "application/vnd.wasm.config.v0+json",
        new TextEncoder().encode(description),
    );
    const tag = layer.digest.slice(7, 19);
    const manifest = { schemaVersion: 2, mediaType: MANIFEST_TYPE, config, layers: [layer] };
    await send("PUT", `/v2/${repository}/manifests/${tag}`, manifest, MANIFEST_TYPE);
    return `${HOST}/${repository}:${tag}`;
}

export async function findDeployment(namespace: string, name: string): Promise<Controller | undefined> {
    return get<Controller>(`${kindPath("Deployment", namespace)}/${encodeURIComponent(name)}`).catch(
        (error: unknown) => {
            if (toApiError(error).status === 404) return undefined;
            throw error;
        },
    );
}

/** Creates a Deployment, and a Service for an HTTP component. Of an `existing` one, only the image changes. */
export async function deploy(upload: Upload, namespace: string, name: string, existing?: Controller): Promise<void> {
    const image = await push(upload, namespace, name);
    const deployments = kindPath("Deployment", namespace);
    if (existing) {
        const patch = [{ op: "replace", path: "/spec/template/spec/containers/0/image", value: image }];
        await send("PATCH", `${deployments}/${name}`, patch, "application/json-patch+json");
        return;
    }
    const labels = { app: name };
    const metadata = { name, labels };
    const isHttp = servesHttp(upload.outline);
    const container = { name, image, ports: isHttp ? [{ containerPort: 80 }] : undefined };
    const template = { metadata: { labels }, spec: { containers: [container] } };
    const spec = { replicas: 1, selector: { matchLabels: labels }, template };
    await send("POST", deployments, { apiVersion: "apps/v1", kind: "Deployment", metadata, spec });
    if (!isHttp) return;
    const service = { apiVersion: "v1", kind: "Service", metadata, spec: { selector: labels, ports: [{ port: 80 }] } };
    await send("POST", collection("v1", "services", namespace), service).catch((error: unknown) => {
        // Deleting an application keeps its Service.
        if (toApiError(error).status !== 409) throw error;
    });
}

// Finds the addresses of Services: Ingress and HTTPRoute hosts, load balancers, and the listener of `isopod dev`.

import { collection, listIfAllowed } from "./api";
import { type Polled, usePoll } from "./poll";
import type { ClusterNode, HttpRoute, Ingress, Service } from "./types";

export interface Routing {
    services: Service[];
    /** By `namespace/name` of the Service. */
    urls: Map<string, string[]>;
}

export function useRouting(namespace: string): Polled<Routing> {
    const load = async (): Promise<Routing> => {
        const [services, ingresses, routes, nodes] = await Promise.all([
            listIfAllowed<Service>(collection("v1", "services", namespace)),
            listIfAllowed<Ingress>(collection("networking.k8s.io/v1", "ingresses", namespace)),
            listIfAllowed<HttpRoute>(collection("gateway.networking.k8s.io/v1", "httproutes", namespace)),
            listIfAllowed<ClusterNode>("/api/v1/nodes"),
        ]);
        return { services, urls: findUrls(services, ingresses, routes, nodes) };
    };
    return usePoll(`routing/${namespace}`, load, 5000);
}

function findUrls(
    services: Service[],
    ingresses: Ingress[],
    routes: HttpRoute[],
    nodes: ClusterNode[],
): Map<string, string[]> {
    const urls = new Map<string, string[]>();
    const portOf = (annotation: string): string | undefined =>
        nodes.map(({ metadata }) => metadata.annotations?.[`isopod.dev/${annotation}`]?.split(":").pop()).find(Boolean);
    const ports = { http: portOf("http-listen"), https: portOf("https-listen"), dev: portOf("ingress-address") };
    function add(service: string, scheme: "http" | "https", host: string, port?: string | number, path = "/"): void {
        const authority = port && Number(port) !== { http: 80, https: 443 }[scheme] ? `${host}:${port}` : host;
        urls.set(service, [
            ...(urls.get(service) ?? []),
            `${scheme}://${authority}${path.startsWith("/") ? path : "/"}`,
        ]);
    }
    for (const { metadata, spec, status } of ingresses) {
        for (const { host = status?.loadBalancer?.ingress?.[0]?.ip, http } of spec.rules ?? []) {
            if (!host) continue;
            const scheme = spec.tls?.some(({ hosts }) => hosts?.includes(host)) ? "https" : "http";
            for (const { path, backend } of http?.paths ?? []) {
                add(`${metadata.namespace}/${backend.service?.name}`, scheme, host, ports[scheme], path);
            }
        }
    }
    for (const { metadata, spec } of routes) {
        for (const { matches, backendRefs = [] } of spec.rules ?? []) {
            for (const { name, namespace = metadata.namespace } of backendRefs) {
                spec.hostnames?.forEach((host) =>
                    add(`${namespace}/${name}`, "http", host, ports.http, matches?.[0]?.path?.value),
                );
            }
        }
    }
    for (const {
        metadata: { namespace, name },
        spec,
        status,
    } of services) {
        const balancer = status?.loadBalancer?.ingress?.[0];
        const host = balancer?.hostname ?? balancer?.ip;
        if (host) add(`${namespace}/${name}`, "http", host, spec.ports?.[0]?.port);
        if (ports.dev) add(`${namespace}/${name}`, "http", `${name}.${namespace}.localhost`, ports.dev);
    }
    return urls;
}

/** The public URLs of the Services, or else their addresses inside the cluster. */
export function urlsOf(services: Service[], routing?: Routing): string[] {
    const urls = services.flatMap(({ metadata }) => routing?.urls.get(`${metadata.namespace}/${metadata.name}`) ?? []);
    const internal = services.map(({ metadata, spec }) => [
        `${metadata.name}.${metadata.namespace}`,
        spec.ports?.[0]?.port,
    ]);
    return [...new Set(urls.length ? urls : internal.map((parts) => parts.filter(Boolean).join(":")))];
}

// Requests to the API, and the token that authenticates them.

const TOKEN = "isopod.token";
const READ_TIMEOUT_MS = 30_000;

/** The gateway's origin serves nothing else, so its tabs share a session. At a member, a token stays in its tab. */
function tokenStorage(): Storage {
    return isGateway() ? localStorage : sessionStorage;
}

export function isGateway(): boolean {
    return location.protocol === "http:";
}

/** `status` is 0 if there was no response. */
export class ApiError extends Error {
    constructor(
        readonly status: number,
        message: string,
    ) {
        super(message);
    }
}

export function toApiError(error: unknown): ApiError {
    return error instanceof ApiError ? error : new ApiError(0, error instanceof Error ? error.message : String(error));
}

export function setToken(token: string): void {
    tokenStorage().setItem(TOKEN, token);
}

interface Options {
    method?: string;
    body?: BodyInit;
    type?: string;
    token?: string;
    timeoutMs?: number;
}

export async function request(path: string, options: Options = {}): Promise<Response> {
    const { method = "GET", body, type, token = tokenStorage().getItem(TOKEN) } = options;
    const headers = { ...(token && { Authorization: `Bearer ${token}` }), ...(type && { "Content-Type": type }) };
    const signal = method === "GET" ? AbortSignal.timeout(options.timeoutMs ?? READ_TIMEOUT_MS) : undefined;
    const response = await fetch(path, { method, body, headers, signal }).catch(() => {
        throw new ApiError(
            0,
            isGateway() ? "no response; is `isopod dashboard` still running?" : "no response from this member",
        );
    });
    if (response.ok) return response;
    // A Kubernetes Status, or the registry's error format.
    const failure: { message?: string; errors?: { message: string }[] } = await response.json().catch(() => ({}));
    throw new ApiError(response.status, failure.message ?? failure.errors?.[0]?.message ?? `status ${response.status}`);
}

export async function get<T>(path: string, timeoutMs?: number): Promise<T> {
    return (await request(path, { timeoutMs })).json();
}

export async function list<T>(path: string): Promise<T[]> {
    return (await get<{ items?: T[] }>(path)).items ?? [];
}

/** No items if the viewer may not list them, or the cluster does not have the kind. */
export async function listIfAllowed<T>(path: string): Promise<T[]> {
    return list<T>(path).catch((error: unknown) => {
        if ([403, 404].includes(toApiError(error).status)) return [];
        throw error;
    });
}

export async function send(method: string, path: string, body: unknown, type = "application/json"): Promise<Response> {
    return request(path, { method, body: JSON.stringify(body), type });
}

export type Parameters = Record<string, string | number | boolean | undefined>;

/** A query string of the parameters that are set. */
export function query(parameters: Parameters): string {
    const set = Object.entries(parameters).filter(([, value]) => value);
    return set.length ? `?${new URLSearchParams(set.map(([name, value]) => [name, String(value)]))}` : "";
}

/** The path of a collection, in one namespace or in all. */
export function collection(apiVersion: string, plural: string, namespace = ""): string {
    const root = apiVersion === "v1" ? "/api/v1" : `/apis/${apiVersion}`;
    return `${root}${namespace && `/namespaces/${encodeURIComponent(namespace)}`}/${plural}`;
}

export function dashboardPath(route: string, parameters: Parameters = {}): string {
    return `/isopod/v1/dashboard/${route}${query(parameters)}`;
}

/** Exchanges the code of a link for a session. */
export async function signIn(code: string): Promise<void> {
    const session: { token: string } = await (await request("/ui/session", { method: "POST", token: code })).json();
    setToken(session.token);
}

export async function signOut(): Promise<void> {
    // Forgetting the token signs this browser out even if the gateway has stopped.
    if (isGateway()) await request("/ui/session", { method: "DELETE" }).catch(() => undefined);
    tokenStorage().removeItem(TOKEN);
    location.reload();
}

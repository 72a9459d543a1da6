// Keeps data current by polling, which needs no long-lived connection and continues at another member after a failover.

import { useEffect, useRef, useState } from "preact/hooks";
import { type ApiError, get, toApiError } from "./api";

/** A slow request is repeated less often, so that an open page takes a small share of a member's time. */
const PAUSE_FACTOR = 4;
const PAUSE_MAX_MS = 15_000;
const RETRY_MS = 1000;

/** After a failed refresh, `error` is set and `data` is that of `loadedAt`. */
export interface Polled<T> {
    data?: T;
    error?: ApiError;
    loadedAt?: number;
}

const changes = new EventTarget();

/** Reloads everything on the page now. */
export function refresh(): void {
    changes.dispatchEvent(new Event("refresh"));
}

/** Calls `load` repeatedly while the tab is visible. A new `key` discards the data, and `null` loads nothing. */
export function usePoll<T>(key: string | null, load: () => Promise<T>, intervalMs = 2000): Polled<T> {
    const [state, setState] = useState<Polled<T> & { key?: string }>({});
    const latest = useRef(load);
    latest.current = load;
    useEffect(() => {
        if (key === null) return;
        let timer = 0;
        let phase: "idle" | "loading" | "outdated" | "stopped" = "idle";
        async function run(): Promise<void> {
            clearTimeout(timer);
            if (phase === "loading") phase = "outdated";
            if (phase !== "idle" || document.hidden) return;
            phase = "loading";
            const started = Date.now();
            const result: Polled<T> = await latest.current().then(
                (data) => ({ data, error: undefined, loadedAt: Date.now() }),
                (error: unknown) => ({ error: toApiError(error) }),
            );
            finish(result, Date.now() - started);
        }
        function finish(result: Polled<T>, tookMs: number): void {
            if (phase === "stopped") return;
            setState((previous) => ({ ...(previous.key === key && previous), ...result, key: key ?? undefined }));
            const pause = result.error ? RETRY_MS : Math.max(intervalMs, Math.min(PAUSE_FACTOR * tookMs, PAUSE_MAX_MS));
            timer = window.setTimeout(run, phase === "outdated" ? 0 : pause);
            phase = "idle";
        }
        void run();
        changes.addEventListener("refresh", run);
        document.addEventListener("visibilitychange", run);
        return () => {
            phase = "stopped";
            clearTimeout(timer);
            changes.removeEventListener("refresh", run);
            document.removeEventListener("visibilitychange", run);
        };
    }, [key, intervalMs]);
    return state.key === key ? state : {};
}

export function useGet<T>(path: string | null, intervalMs?: number): Polled<T> {
    return usePoll(path, () => get<T>(path ?? ""), intervalMs);
}

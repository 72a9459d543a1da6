// The current view, kept in the URL's fragment so that every view has a link.

import { createContext } from "preact";
import { useContext, useEffect, useState } from "preact/hooks";
import { type Parameters, query } from "./api";
import type { Viewer } from "./types";

export interface Route {
    path: string[];
    parameters: Record<string, string>;
}

function decode(segment: string): string {
    try {
        return decodeURIComponent(segment);
    } catch {
        return segment;
    }
}

export function currentRoute(): Route {
    const [path = "", search] = location.hash.replace(/^#\/?/, "").split("?");
    return {
        path: path.split("/").filter(Boolean).map(decode),
        parameters: Object.fromEntries(new URLSearchParams(search)),
    };
}

export function useRoute(): Route {
    const [route, setRoute] = useState(currentRoute);
    useEffect(() => {
        const update = (): void => setRoute(currentRoute());
        update();
        addEventListener("hashchange", update);
        return () => removeEventListener("hashchange", update);
    }, []);
    return route;
}

/** A link to a view, which keeps the selected namespace. */
export function href(path: string[], parameters: Parameters = {}): string {
    return `#/${path.map(encodeURIComponent).join("/")}${query({ ns: currentRoute().parameters.ns, ...parameters })}`;
}

export function applicationHref(namespace: string, kind: string, name: string, ...tab: string[]): string {
    return href(["applications", namespace, kind.toLowerCase(), name, ...tab]);
}

/** Changes parameters of the current view without adding to the browser's history. */
export function setParameters(changed: Parameters): void {
    const { path, parameters } = currentRoute();
    location.replace(href(path, { ...parameters, ...changed }));
}

export interface View extends Route {
    viewer: Viewer;
    /** Empty for all namespaces. */
    namespace: string;
    isOffline: boolean;
}

export const ViewContext = createContext<View | undefined>(undefined);

export function useView(): View {
    const view = useContext(ViewContext);
    if (!view) throw new Error("a page was rendered outside the shell");
    return view;
}

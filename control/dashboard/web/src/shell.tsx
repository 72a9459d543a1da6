// The frame around every page: sign-in, navigation, the namespace, and the state of the connection.

import type { ComponentType, JSX } from "preact";
import { useEffect } from "preact/hooks";
import { dashboardPath, get, signOut } from "./api";
import { Empty, Loading, Notice, ThemeButton } from "./components/basics";
import { DropTarget } from "./components/deploy";
import { Icon, type IconName } from "./components/icons";
import { clock } from "./format";
import { ApplicationPage } from "./pages/application";
import { ApplicationsPage } from "./pages/applications";
import { ArtifactsPage } from "./pages/artifacts";
import { FailoverPage } from "./pages/failover";
import { MapPage } from "./pages/map";
import { OverviewPage } from "./pages/overview";
import { SignInPage } from "./pages/sign-in";
import { refresh, usePoll } from "./poll";
import { href, setParameters, useRoute, useView, ViewContext } from "./route";
import type { Viewer } from "./types";

const HEARTBEAT_MS = 1500;
const HEARTBEAT_TIMEOUT_MS = 5000;

/** `key` opens the page when it is pressed after `g`. */
const PAGES: { name: IconName; title: string; key: string; Page: ComponentType }[] = [
    { name: "overview", title: "Overview", key: "o", Page: OverviewPage },
    { name: "map", title: "Map", key: "m", Page: MapPage },
    { name: "applications", title: "Applications", key: "a", Page: ApplicationsPage },
    { name: "artifacts", title: "Artifacts", key: "r", Page: ArtifactsPage },
    { name: "failover", title: "Failover", key: "f", Page: FailoverPage },
];

function useShortcuts(): void {
    useEffect(() => {
        let previous = "";
        function handle(event: KeyboardEvent): void {
            const isTyping = event.target instanceof Element && event.target.closest("input, select, textarea, dialog");
            if (isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
            const page = previous === "g" && PAGES.find(({ key }) => key === event.key);
            const search = event.key === "/" && document.querySelector<HTMLElement>("input[type=search]");
            previous = event.key;
            if (page) location.assign(href([page.name]));
            if (search) {
                event.preventDefault();
                search.focus();
            }
        }
        addEventListener("keydown", handle);
        return () => removeEventListener("keydown", handle);
    }, []);
}

export function Shell({ linkError }: { linkError?: string }): JSX.Element {
    const route = useRoute();
    const load = (): Promise<Viewer> => get(dashboardPath("viewer"), HEARTBEAT_TIMEOUT_MS);
    const { data: viewer, error, loadedAt = 0 } = usePoll("viewer", load, HEARTBEAT_MS);
    const isOffline = Boolean(error);
    useShortcuts();
    useEffect(() => {
        if (!isOffline) return;
        return refresh;
    }, [isOffline]);
    if (error?.status === 401) return <SignInPage linkError={linkError} />;
    if (!viewer) {
        return (
            <main class="centered">
                {error ? <Notice tone="bad">Cannot reach the cluster: {error.message}. Retrying…</Notice> : <Loading />}
            </main>
        );
    }
    const namespace = route.parameters.ns ?? (viewer.allNamespaces ? "" : (viewer.namespaces[0] ?? ""));
    return (
        <ViewContext.Provider value={{ ...route, viewer, namespace, isOffline }}>
            <button class="skip" onClick={() => document.querySelector("main")?.focus()}>
                Skip to content
            </button>
            <div class="shell">
                <Sidebar />
                <main tabIndex={-1} class={isOffline ? "offline" : ""}>
                    {error && (
                        <div class="connection" role="alert">
                            <strong>Connection lost.</strong> This page shows the state at {clock(loadedAt)} and is not
                            live. Retrying ({error.message}).
                        </div>
                    )}
                    <Content />
                </main>
            </div>
            <DropTarget />
        </ViewContext.Provider>
    );
}

function Content(): JSX.Element {
    const { path, viewer } = useView();
    const page = PAGES.find(({ name }) => name === (path[0] ?? "overview"));
    const isApplication = page?.name === "applications" && path.length >= 4;
    const title = isApplication ? path[3] : (page?.title ?? "Not found");
    useEffect(() => {
        document.title = `${title} · Isopod`;
        scrollTo(0, 0);
    }, [title]);
    if (!viewer.namespaces.length) {
        return (
            <Empty title="No access">
                {viewer.user} may not list pods in any namespace. Ask an administrator for a role such as{" "}
                <code>view</code>.
            </Empty>
        );
    }
    if (!page)
        return (
            <Empty title="Page not found">
                <a href={href([])}>Go to the overview</a>
            </Empty>
        );
    return (
        <div class="page">{isApplication ? <ApplicationPage key={path.slice(1, 4).join("/")} /> : <page.Page />}</div>
    );
}

function Sidebar(): JSX.Element {
    const { path, viewer, namespace, isOffline } = useView();
    const namespaces = [...new Set([...viewer.namespaces, namespace])].filter(Boolean);
    const select = (ns: string): void =>
        path.length > 1 ? location.assign(href(path.slice(0, 1), { ns })) : setParameters({ ns });
    return (
        <header class="sidebar">
            <a class="brand" href={href([])}>
                <Icon name="logo" /> Isopod
            </a>
            <label class="field">
                Namespace
                <select value={namespace} onChange={(event) => select(event.currentTarget.value)}>
                    {viewer.allNamespaces && <option value="">All namespaces</option>}
                    {namespaces.map((name) => (
                        <option key={name} value={name}>
                            {name}
                        </option>
                    ))}
                </select>
            </label>
            <nav aria-label="Pages">
                {PAGES.map(({ name, title, key }) => (
                    <a
                        key={name}
                        href={href([name])}
                        title={`Shortcut: g ${key}`}
                        aria-current={name === (path[0] ?? "overview") ? "page" : undefined}
                    >
                        <Icon name={name} /> {title}
                    </a>
                ))}
            </nav>
            <div class="account">
                <span role="status" class={`dot ${isOffline ? "bad" : "good"}`}>
                    {isOffline ? "Offline" : "Live"}
                </span>
                <span class="user" title={viewer.user}>
                    {viewer.user.replace(/^system:serviceaccount:/, "")}
                </span>
                <div class="row">
                    <ThemeButton />
                    <button onClick={signOut}>Sign out</button>
                </div>
            </div>
        </header>
    );
}

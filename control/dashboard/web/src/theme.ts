// The light and dark themes: the viewer's choice, or else the system's.

import { useEffect, useState } from "preact/hooks";

const KEY = "isopod.theme";
const changes = new EventTarget();

function current(): string {
    return document.documentElement.dataset.theme ?? "light";
}

function apply(theme: string): void {
    document.documentElement.dataset.theme = theme;
    changes.dispatchEvent(new Event("change"));
}

/** Storage is unavailable in a sandboxed frame, where CI systems show drill reports. */
function withStorage<T>(use: (storage: Storage) => T): T | undefined {
    try {
        return use(localStorage);
    } catch {
        return undefined;
    }
}

export function initTheme(): void {
    const system = matchMedia("(prefers-color-scheme: dark)");
    const update = (): void =>
        apply(withStorage((storage) => storage.getItem(KEY)) ?? (system.matches ? "dark" : "light"));
    system.addEventListener("change", update);
    update();
}

export function toggleTheme(): void {
    apply(current() === "dark" ? "light" : "dark");
    withStorage((storage) => storage.setItem(KEY, current()));
}

export function useTheme(): string {
    const [theme, setTheme] = useState(current);
    useEffect(() => {
        const update = (): void => setTheme(current());
        changes.addEventListener("change", update);
        return () => changes.removeEventListener("change", update);
    }, []);
    return theme;
}

/** The value of a CSS colour variable, for drawing on a canvas. */
export function color(name: string): string {
    return getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();
}

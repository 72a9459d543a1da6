// Formats numbers and times, and parses Kubernetes quantities.

export const NONE = "–";

const SIGNIFICANT = new Intl.NumberFormat("en", { maximumSignificantDigits: 3, notation: "compact" });

export function number(value: number): string {
    return SIGNIFICANT.format(Math.round(value * 100) / 100);
}

export function integer(value: number): string {
    return value.toLocaleString("en");
}

export function count(value: number, noun: string): string {
    return `${integer(value)} ${noun}${value === 1 ? "" : "s"}`;
}

export function rate(perSecond: number): string {
    return `${number(perSecond)}/s`;
}

export function percent(part: number, whole: number): string {
    return whole ? `${number((100 * part) / whole)}%` : NONE;
}

export function latency(ms: number | null | undefined): string {
    if (ms === null || ms === undefined) return NONE;
    return ms < 1000 ? `${number(ms)} ms` : `${number(ms / 1000)} s`;
}

export function bytes(value: number): string {
    const power = Math.min(4, Math.floor(Math.log2(Math.max(value * 1.024, 1)) / 10));
    return `${number(value / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export function age(time: string | number): string {
    const seconds = Math.max(0, (Date.now() - new Date(time).getTime()) / 1000);
    const units: [number, string][] = [
        [86_400, "d"],
        [3600, "h"],
        [60, "min"],
    ];
    const [size, unit] = units.find(([size]) => seconds >= size) ?? [1, "s"];
    return `${Math.floor(seconds / size)} ${unit}`;
}

export function clock(time: string | number): string {
    return new Date(time).toLocaleTimeString("en-GB");
}

const SUFFIXES: Record<string, number> = {
    ...{ n: 1e-9, u: 1e-6, m: 1e-3, k: 1e3, M: 1e6, G: 1e9, T: 1e12, P: 1e15 },
    ...{ Ki: 2 ** 10, Mi: 2 ** 20, Gi: 2 ** 30, Ti: 2 ** 40, Pi: 2 ** 50 },
};

export function quantity(text = "0"): number {
    return parseFloat(text) * (SUFFIXES[/[a-z]*$/i.exec(text)?.[0] ?? ""] ?? 1);
}

export function sum(values: number[]): number {
    return values.reduce((total, value) => total + value, 0);
}

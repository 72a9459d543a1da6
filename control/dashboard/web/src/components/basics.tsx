// Small building blocks: cards, tables, badges, and the empty, loading and error states.

import type { ComponentChildren, JSX } from "preact";
import { useState } from "preact/hooks";
import { clock, integer, NONE } from "../format";
import type { Status, Tone } from "../objects";
import type { Polled } from "../poll";
import { setParameters, useView } from "../route";
import { toggleTheme, useTheme } from "../theme";
import { Icon } from "./icons";

/** Rows that a table adds at a time. */
const PAGE_ROWS = 100;

interface Parent {
    children?: ComponentChildren;
}

export function PageHeader({
    title,
    subtitle,
    children,
}: Parent & { title: ComponentChildren; subtitle?: ComponentChildren }): JSX.Element {
    return (
        <div class="page-header">
            <div>
                <h1>{title}</h1>
                {subtitle && <p class="subtle">{subtitle}</p>}
            </div>
            <div class="row">{children}</div>
        </div>
    );
}

export function Card({ title, aside, children }: Parent & { title?: string; aside?: ComponentChildren }): JSX.Element {
    return (
        <section class="card" aria-label={title}>
            {title && (
                <div class="card-header">
                    <h2>{title}</h2>
                    <div class="row subtle">{aside}</div>
                </div>
            )}
            {children}
        </section>
    );
}

export function Stat({
    label,
    value,
    tone,
    children,
}: Parent & { label: string; value?: string; tone?: Tone }): JSX.Element {
    return (
        <div class="card stat" role="group" aria-label={label}>
            <span class="subtle">{label}</span>
            <strong class={tone ?? ""}>{value ?? NONE}</strong>
            <span class="subtle">{children}</span>
        </div>
    );
}

export function Badge({ label, tone }: Status): JSX.Element {
    return <span class={`badge dot ${tone}`}>{label}</span>;
}

/** A bar and its text. Without a `tone`, it turns to a warning as it fills. */
export function Meter({
    value,
    max,
    tone,
    children,
}: Parent & { value: number; max: number; tone?: Tone }): JSX.Element {
    const share = max ? Math.min(1, value / max) : 0;
    return (
        <div class={`meter ${tone ?? (share > 0.9 ? "bad" : share > 0.75 ? "warn" : "good")}`}>
            <span>{children}</span>
            <div>
                <div style={{ width: `${100 * share}%` }} />
            </div>
        </div>
    );
}

export function Notice({ tone, children }: Parent & { tone: Tone }): JSX.Element {
    return (
        <p class={`notice ${tone}`} role={tone === "bad" ? "alert" : "status"}>
            {children}
        </p>
    );
}

export function Empty({ title, children }: Parent & { title: string }): JSX.Element {
    return (
        <div class="empty">
            <strong>{title}</strong>
            <p>{children}</p>
        </div>
    );
}

export function Loading(): JSX.Element {
    return (
        <div class="loading" role="status" aria-label="Loading">
            <div />
            <div />
            <div />
        </div>
    );
}

/** Says that a poll failed, unless the banner of a lost connection already does. */
export function PollError({ of: { error, loadedAt } }: { of: Polled<unknown> }): JSX.Element | null {
    const { isOffline } = useView();
    if (!error || (isOffline && loadedAt)) return null;
    if (error.status === 403) return <Notice tone="muted">You do not have access: {error.message}</Notice>;
    return (
        <Notice tone="bad">
            {loadedAt ? `Not updated since ${clock(loadedAt)}` : "Failed to load"}: {error.message}
        </Notice>
    );
}

export function Loaded<T>({ of, children }: { of: Polled<T>; children: (data: T) => ComponentChildren }): JSX.Element {
    return (
        <>
            <PollError of={of} />
            {of.data === undefined ? !of.error && <Loading /> : children(of.data)}
        </>
    );
}

interface TableProps<T> {
    /** A name that ends with `>` is aligned right. */
    columns: string[];
    rows: T[];
    cells: (row: T) => ComponentChildren[];
    rowKey: (row: T) => string | number;
    initialRows?: number;
}

export function Table<T>({ columns, rows, cells, rowKey, initialRows = PAGE_ROWS }: TableProps<T>): JSX.Element {
    const [shown, setShown] = useState(initialRows);
    const align = (index: number): string => (columns[index]?.endsWith(">") ? "number" : "");
    return (
        <div class="table" tabIndex={0}>
            <table>
                <thead>
                    <tr>
                        {columns.map((name, index) => (
                            <th key={name} scope="col" class={align(index)}>
                                {name.replace(/>$/, "")}
                            </th>
                        ))}
                    </tr>
                </thead>
                <tbody>
                    {rows.slice(0, shown).map((row) => (
                        <tr key={rowKey(row)}>
                            {cells(row).map((cell, index) => (
                                <td key={index} class={align(index)}>
                                    {cell}
                                </td>
                            ))}
                        </tr>
                    ))}
                </tbody>
            </table>
            {rows.length > shown && (
                <button class="more" onClick={() => setShown(shown + PAGE_ROWS)}>
                    Show more ({integer(rows.length - shown)} left)
                </button>
            )}
        </div>
    );
}

/** A search field whose text is the `q` parameter. */
export function Search({ label }: { label: string }): JSX.Element {
    const { q = "" } = useView().parameters;
    return (
        <input
            type="search"
            aria-label={label}
            placeholder={`${label}  ( / )`}
            ref={(input) => {
                // While it has the focus, the URL lags behind the keys.
                if (input && input !== document.activeElement) input.value = q;
            }}
            onInput={(event) => setParameters({ q: event.currentTarget.value })}
        />
    );
}

/** Whether every word of the search occurs in one of the texts. */
export function matches(search: string | undefined, ...texts: string[]): boolean {
    if (!search) return true;
    const text = texts.join(" ").toLowerCase();
    return search
        .toLowerCase()
        .split(/\s+/)
        .every((word) => text.includes(word));
}

export function Address({ url }: { url: string }): JSX.Element {
    if (!/^https?:\/\/[^*]/.test(url)) return <span class="subtle">{url}</span>;
    return (
        <a href={url} target="_blank" rel="noreferrer">
            {url.replace(/\/$/, "")}
        </a>
    );
}

export function Chips({ items }: { items: string[] }): JSX.Element {
    return (
        <span class="chips">
            {items.map((item) => (
                <code key={item}>{item}</code>
            ))}
        </span>
    );
}

export function ThemeButton(): JSX.Element {
    return (
        <button aria-label="Dark theme" title="Dark theme" aria-pressed={useTheme() === "dark"} onClick={toggleTheme}>
            <Icon name="theme" />
        </button>
    );
}

// Keeps secret values hidden until the viewer asks for them.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { collection, get, toApiError } from "../../api";
import type { EnvVar, KeyReference, Labels } from "../../types";

export const HIDDEN = "••••••••";

/** Whether a variable's literal value is probably a secret: by its name, or as a URL with a password. */
export function looksSecret({ name, value }: EnvVar): boolean {
    return (
        Boolean(value) &&
        (/secret|token|pass|pwd|key|credential|auth|dsn/i.test(name) || /:\/\/[^/@]*:[^/@]*@/.test(value ?? ""))
    );
}

export async function readSecret(namespace: string, { name, key }: KeyReference): Promise<string> {
    const { data } = await get<{ data?: Labels }>(
        `${collection("v1", "secrets", namespace)}/${encodeURIComponent(name)}`,
    );
    const encoded = data?.[key];
    if (encoded === undefined) throw new Error(`Secret ${name} has no key ${key}`);
    return new TextDecoder().decode(Uint8Array.from(atob(encoded), (character) => character.charCodeAt(0)));
}

/** `read` is called only when the viewer presses the button. */
export function Reveal({ name, read }: { name: string; read: () => Promise<string> }): JSX.Element {
    const [{ value, error }, setResult] = useState<{ value?: string; error?: string }>({});
    function toggle(): void {
        if (value !== undefined) return setResult({});
        read().then(
            (revealed) => setResult({ value: revealed }),
            (failure: unknown) => setResult({ error: toApiError(failure).message }),
        );
    }
    const verb = value === undefined ? "Reveal" : "Hide";
    return (
        <span class="row">
            <code class="message">{value ?? HIDDEN}</code>
            <button class="small" aria-label={`${verb} ${name}`} onClick={toggle}>
                {verb}
            </button>
            {error && (
                <span class="bad text message" role="alert">
                    {error}
                </span>
            )}
        </span>
    );
}

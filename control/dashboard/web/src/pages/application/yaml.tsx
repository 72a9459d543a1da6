// An application's object as YAML, without managed fields and with secret values hidden.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { stringify } from "yaml";
import { Card } from "../../components/basics";
import type { EnvVar } from "../../types";
import type { Workload } from "../../workloads";
import { HIDDEN, looksSecret } from "./secrets";

/** It repeats the variables' values. */
const LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration";

function hide(key: string, value: unknown): unknown {
    if (key === LAST_APPLIED) return HIDDEN;
    if (key !== "env" || !Array.isArray(value)) return value;
    return value.map((variable: EnvVar) => (looksSecret(variable) ? { ...variable, value: HIDDEN } : variable));
}

export function YamlTab({ workload: { object } }: { workload: Workload }): JSX.Element {
    const [isRevealed, setRevealed] = useState(false);
    const json = JSON.stringify({ ...object, metadata: { ...object.metadata, managedFields: undefined } });
    const text = stringify(JSON.parse(json, isRevealed ? undefined : hide), {
        version: "1.1",
        indentSeq: false,
        lineWidth: 0,
    });
    const controls = (
        <>
            <label class="row">
                <input
                    type="checkbox"
                    checked={isRevealed}
                    onChange={(event) => setRevealed(event.currentTarget.checked)}
                />
                Reveal hidden values
            </label>
            <button onClick={() => navigator.clipboard.writeText(text)}>Copy</button>
        </>
    );
    const highlighted = text.split("\n").map((line, index) => {
        const [, indent, key, rest] = /^([\s-]*)([\w./-]+:)( .*|)$/.exec(line) ?? [];
        return (
            <div key={index}>
                {key ? (
                    <>
                        {indent}
                        <b>{key}</b>
                        {rest}
                    </>
                ) : (
                    line
                )}
            </div>
        );
    });
    return (
        <Card title="YAML" aside={controls}>
            <pre class="yaml">{highlighted}</pre>
        </Card>
    );
}

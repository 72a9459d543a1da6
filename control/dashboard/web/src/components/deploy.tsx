// Deploys a .wasm file that is dropped on the page or chosen with a button.

import type { JSX } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { toApiError } from "../api";
import { bytes } from "../format";
import { usePoll } from "../poll";
import { deploy, findDeployment, type Upload } from "../registry";
import { applicationHref, useView } from "../route";
import { outline, servesHttp } from "../wasm";
import { Notice } from "./basics";
import { Confirm } from "./dialog";
import { Icon } from "./icons";

const FILE_BYTES_MAX = 128 * 2 ** 20;
/** An RFC 1035 label, as the name of a Service must be. */
const NAME_PATTERN = "[a-z]([a-z0-9\\-]{0,61}[a-z0-9])?";

const chosen = new EventTarget();

export function DeployButton(): JSX.Element {
    const input = useRef<HTMLInputElement>(null);
    function choose({ currentTarget }: JSX.TargetedEvent<HTMLInputElement>): void {
        chosen.dispatchEvent(new CustomEvent("file", { detail: currentTarget.files?.[0] }));
        currentTarget.value = "";
    }
    return (
        <>
            <input ref={input} type="file" accept=".wasm" hidden onChange={choose} />
            <button class="primary" title="Or drop a .wasm file on the page" onClick={() => input.current?.click()}>
                <Icon name="upload" /> Deploy .wasm
            </button>
        </>
    );
}

export function DropTarget(): JSX.Element {
    const [file, setFile] = useState<File>();
    const [isOver, setOver] = useState(false);
    useEffect(() => {
        const removal = new AbortController();
        const options = { signal: removal.signal };
        function drag(event: DragEvent): void {
            if (!event.dataTransfer?.types.includes("Files")) return;
            event.preventDefault();
            setOver(event.type === "dragover");
            if (event.type === "drop") setFile(event.dataTransfer.files[0]);
        }
        for (const type of ["dragover", "dragleave", "drop"] as const) addEventListener(type, drag, options);
        chosen.addEventListener("file", (event) => setFile((event as CustomEvent<File | undefined>).detail), options);
        return () => removal.abort();
    }, []);
    return (
        <>
            {isOver && <div class="drop">Drop a .wasm file to deploy it</div>}
            {file && <DeployDialog key={file} file={file} onClose={() => setFile(undefined)} />}
        </>
    );
}

async function read(file: File): Promise<Upload> {
    if (file.size > FILE_BYTES_MAX) throw new Error(`it is larger than ${bytes(FILE_BYTES_MAX)}`);
    const wasm = new Uint8Array(await file.arrayBuffer());
    return { wasm, outline: outline(wasm) };
}

function nameOf(file: File): string {
    const words = file.name
        .toLowerCase()
        .replace(/\.wasm$/, "")
        .match(/[a-z0-9]+/g);
    return words?.join("-").slice(0, 63) ?? "";
}

function DeployDialog({ file, onClose }: { file: File; onClose: () => void }): JSX.Element {
    const { viewer, namespace: selected } = useView();
    const [namespace, setNamespace] = useState(selected || "default");
    const [name, setName] = useState(nameOf(file));
    const [upload, setUpload] = useState<Upload>();
    const [problem, setProblem] = useState("");
    useEffect(() => void read(file).then(setUpload, (error) => setProblem(toApiError(error).message)), [file]);
    const lookup = usePoll(name ? `${namespace}/${name}` : null, () => findDeployment(namespace, name), 10_000);
    const existing = lookup.data;
    async function action(): Promise<void> {
        if (upload) await deploy(upload, namespace, name, existing);
        location.assign(applicationHref(namespace, "Deployment", name));
    }
    const isDisabled = !upload || !lookup.loadedAt;
    return (
        <Confirm
            title={`Deploy ${file.name}`}
            verb={existing ? "Update" : "Deploy"}
            {...{ isDisabled, action, onClose }}
        >
            {problem && <Notice tone="bad">Cannot deploy this file: {problem}.</Notice>}
            <label class="field">
                Name
                <input
                    required
                    pattern={NAME_PATTERN}
                    title="Lowercase letters, digits and hyphens, starting with a letter"
                    value={name}
                    onInput={(event) => setName(event.currentTarget.value)}
                />
            </label>
            <label class="field">
                Namespace
                <select value={namespace} onChange={(event) => setNamespace(event.currentTarget.value)}>
                    {viewer.namespaces.map((option) => (
                        <option key={option} value={option}>
                            {option}
                        </option>
                    ))}
                </select>
            </label>
            {lookup.error && <Notice tone="bad">{lookup.error.message}</Notice>}
            {upload && existing && (
                <Notice tone="warn">
                    This Deployment exists. The file replaces{" "}
                    <code>{existing.spec.template.spec.containers[0]?.image}</code>.
                </Notice>
            )}
            {upload && !existing && (
                <p class="subtle">
                    Pushes {bytes(file.size)} to the cluster's registry and creates a Deployment
                    {servesHttp(upload.outline)
                        ? " and a Service on port 80."
                        : ". It has no HTTP handler, so it gets no Service."}
                </p>
            )}
        </Confirm>
    );
}

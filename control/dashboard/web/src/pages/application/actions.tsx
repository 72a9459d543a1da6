// Scale, restart and delete, each with a confirmation.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { Confirm } from "../../components/dialog";
import { count } from "../../format";
import { href, useView } from "../../route";
import { hasRollouts, remove, restart, scale, type Workload } from "../../workloads";

export function Actions({ workload }: { workload: Workload }): JSX.Element {
    const { isOffline } = useView();
    const [open, setOpen] = useState<string>();
    const [replicas, setReplicas] = useState(0);
    const {
        kind,
        desired,
        isPaused,
        metadata: { name, namespace },
    } = workload;
    const onClose = (): void => setOpen(undefined);
    const button = (label: string, isDisabled = false): JSX.Element => (
        <button
            class={label === "Delete" ? "bad text" : ""}
            disabled={isOffline || isDisabled}
            onClick={() => {
                setReplicas(desired);
                setOpen(label);
            }}
        >
            {label}
        </button>
    );
    async function removeAndLeave(): Promise<void> {
        await remove(workload);
        location.assign(href(["applications"]));
    }
    return (
        <>
            {(kind === "Deployment" || kind === "StatefulSet") && button("Scale")}
            {hasRollouts(workload) && button("Restart", isPaused)}
            {button("Delete")}
            {open === "Scale" && (
                <Confirm
                    title={`Scale ${name}`}
                    verb="Scale"
                    action={(form) => scale(workload, Number(form.get("replicas")))}
                    onClose={onClose}
                >
                    <label class="field">
                        Pods
                        <input
                            name="replicas"
                            type="number"
                            min={0}
                            max={100_000}
                            required
                            defaultValue={String(replicas)}
                        />
                    </label>
                    <p class="subtle">
                        It is set to {count(desired, "pod")}. An autoscaler, if there is one, overrides this number.
                    </p>
                </Confirm>
            )}
            {open === "Restart" && (
                <Confirm title={`Restart ${name}?`} verb="Restart" action={() => restart(workload)} onClose={onClose}>
                    <p>A rollout replaces its {count(desired, "pod")}, following its update strategy.</p>
                </Confirm>
            )}
            {open === "Delete" && (
                <Confirm
                    title={`Delete ${name}?`}
                    verb="Delete"
                    isDestructive
                    action={removeAndLeave}
                    onClose={onClose}
                >
                    <p>
                        This deletes the {kind} in namespace {namespace}
                        {kind === "Pod" ? "" : ", and its pods"}. Services, volume claims and images stay. It cannot be
                        undone.
                    </p>
                </Confirm>
            )}
        </>
    );
}

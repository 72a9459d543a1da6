// A modal dialog that asks for confirmation, runs an action, and shows its error.

import type { ComponentChildren, JSX } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { toApiError } from "../api";
import { refresh } from "../poll";
import { Notice } from "./basics";

interface Props {
    title: string;
    /** The label of the button that confirms. */
    verb: string;
    isDestructive?: boolean;
    isDisabled?: boolean;
    action: (form: FormData) => Promise<void>;
    onClose: () => void;
    children: ComponentChildren;
}

export function Confirm({ title, verb, isDestructive, isDisabled, action, onClose, children }: Props): JSX.Element {
    const dialog = useRef<HTMLDialogElement>(null);
    const [{ isBusy, error }, setProgress] = useState<{ isBusy?: boolean; error?: string }>({});
    useLayoutEffect(() => dialog.current?.showModal(), []);
    async function submit(event: JSX.TargetedSubmitEvent<HTMLFormElement>): Promise<void> {
        event.preventDefault();
        setProgress({ isBusy: true });
        try {
            await action(new FormData(event.currentTarget));
            dialog.current?.close();
        } catch (failure) {
            setProgress({ error: toApiError(failure).message });
        }
        refresh();
    }
    return (
        <dialog ref={dialog} aria-label={title} onClose={onClose}>
            <form onSubmit={submit}>
                <h2>{title}</h2>
                {children}
                {error && <Notice tone="bad">{error}</Notice>}
                <div class="row">
                    <button type="button" onClick={() => dialog.current?.close()}>
                        Cancel
                    </button>
                    <button class={isDestructive ? "danger" : "primary"} disabled={isBusy || isDisabled}>
                        {isBusy ? "Working…" : verb}
                    </button>
                </div>
            </form>
        </dialog>
    );
}

// Shown without a valid session: how to get a link, or, at a member's own address, a field for a token.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { dashboardPath, isGateway, request, setToken, toApiError } from "../api";
import { Notice } from "../components/basics";
import { Icon } from "../components/icons";
import { refresh } from "../poll";

export function SignInPage({ linkError }: { linkError?: string }): JSX.Element {
    const [error, setError] = useState(linkError);
    async function submit(event: JSX.TargetedSubmitEvent<HTMLFormElement>): Promise<void> {
        event.preventDefault();
        const token = String(new FormData(event.currentTarget).get("token")).trim();
        try {
            await request(dashboardPath("viewer"), { token });
            setToken(token);
            refresh();
        } catch (failure) {
            const { status, message } = toApiError(failure);
            setError(status === 401 ? "the token is invalid or has expired" : message);
        }
    }
    return (
        <main class="centered">
            <form class="card sign-in" onSubmit={submit}>
                <h1 class="brand">
                    <Icon name="logo" /> Sign in to Isopod
                </h1>
                {error && <Notice tone="bad">Cannot sign in: {error}.</Notice>}
                <p>Run this on a machine that has your kubeconfig. It opens a new link with your own rights.</p>
                <pre>isopod dashboard</pre>
                {!isGateway() && (
                    <>
                        <label class="field">
                            Or paste a bearer token
                            <input name="token" type="password" required autocomplete="off" />
                        </label>
                        <button class="primary">Sign in</button>
                    </>
                )}
            </form>
        </main>
    );
}

// The entry point of the dashboard, and of a drill's report.

import { render } from "preact";
import "uplot/dist/uPlot.min.css";
import { signIn, toApiError } from "./api";
import { ReportPage } from "./pages/report";
import { Shell } from "./shell";
import "./styles/base.css";
import "./styles/layout.css";
import "./styles/components.css";
import "./styles/graphics.css";
import { initTheme } from "./theme";

function linkCode(): string | undefined {
    return /^#code=(\w+)$/.exec(location.hash)?.[1];
}

/** Uses the code of a sign-in link, and returns why it was rejected. */
async function redeemLink(): Promise<string | undefined> {
    const code = linkCode();
    if (!code) return undefined;
    history.replaceState(null, "", "#/");
    return signIn(code).then(
        () => undefined,
        (error: unknown) => toApiError(error).message,
    );
}

async function start(root: HTMLElement): Promise<void> {
    initTheme();
    const report = document.getElementById("report")?.textContent;
    if (report) return render(<ReportPage report={JSON.parse(report)} />, root);
    // A link that is pasted into an open tab changes only the fragment.
    addEventListener("hashchange", () => linkCode() && location.reload());
    render(<Shell linkError={await redeemLink()} />, root);
}

void start(document.getElementById("app") ?? document.body);

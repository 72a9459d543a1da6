// An application's revisions, and the rollback to one of them.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { Badge, Card, Chips, Loaded, Table } from "../../components/basics";
import { Confirm } from "../../components/dialog";
import { age, NONE } from "../../format";
import { usePoll } from "../../poll";
import { useView } from "../../route";
import { imagesOf, listRevisions, type Revision, rollBack, type Workload } from "../../workloads";

function cause({ metadata, template }: Revision, previous?: Revision): string {
    const restartedAt = (of?: Revision["template"]): string | undefined =>
        of?.metadata?.annotations?.["kubectl.kubernetes.io/restartedAt"];
    const isRestart = previous && restartedAt(template) && restartedAt(template) !== restartedAt(previous.template);
    return metadata.annotations?.["kubernetes.io/change-cause"] ?? (isRestart ? "Restart" : NONE);
}

export function HistoryTab({ workload }: { workload: Workload }): JSX.Element {
    const { isOffline } = useView();
    const revisions = usePoll("revisions", () => listRevisions(workload));
    const [target, setTarget] = useState<Revision>();
    return (
        <Card title="Revisions" aside={workload.isPaused && "Resume the rollout to roll back"}>
            <Loaded of={revisions}>
                {(rows) => (
                    <Table
                        columns={["Revision", "Images", "Cause", "Age>", "Action>"]}
                        rows={rows}
                        rowKey={({ metadata }) => metadata.uid}
                        cells={(revision) => [
                            <b>{revision.number}</b>,
                            <Chips items={imagesOf(revision.template)} />,
                            <div class="message">{cause(revision, rows[rows.indexOf(revision) + 1])}</div>,
                            age(revision.metadata.creationTimestamp),
                            revision === rows[0] ? (
                                <Badge label="Current" tone="good" />
                            ) : (
                                <button
                                    aria-label={`Roll back to revision ${revision.number}`}
                                    disabled={isOffline || workload.isPaused}
                                    onClick={() => setTarget(revision)}
                                >
                                    Roll back
                                </button>
                            ),
                        ]}
                    />
                )}
            </Loaded>
            {target && (
                <Confirm
                    title={`Roll back to revision ${target.number}?`}
                    verb="Roll back"
                    action={() => rollBack(workload, target)}
                    onClose={() => setTarget(undefined)}
                >
                    <p>A rollout replaces the pods of {workload.metadata.name} with those of that revision:</p>
                    <Chips items={imagesOf(target.template)} />
                </Confirm>
            )}
        </Card>
    );
}

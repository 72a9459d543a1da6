// A node's pods as coloured tiles. One canvas replaces thousands of elements, which keeps scrolling smooth.

import type { JSX } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { count } from "../format";
import { POD_STATES } from "../objects";
import { applicationHref } from "../route";
import { color, useTheme } from "../theme";
import type { PodTile } from "../types";

/** The distance between tiles in pixels, by the number of pods on the fullest node. */
export function pitchFor(pods: number): number {
    return pods <= 120 ? 24 : pods <= 600 ? 16 : 11;
}

function draw(canvas: HTMLCanvasElement, pods: PodTile[], columns: number, pitch: number): void {
    canvas.width = columns * pitch * devicePixelRatio;
    canvas.height = Math.ceil(pods.length / columns) * pitch * devicePixelRatio;
    const context = canvas.getContext("2d");
    if (!context) return;
    context.scale(devicePixelRatio, devicePixelRatio);
    const colors = Object.fromEntries(
        Object.entries(POD_STATES).map(([state, { tone }]) => [state, color(`${tone}-fill`)]),
    );
    const size = Math.round(pitch * 0.83);
    pods.forEach(([, , state], index) => {
        const [x, y] = [(index % columns) * pitch, Math.floor(index / columns) * pitch];
        context.fillStyle = colors[state] ?? "";
        if (pitch > 11) {
            context.beginPath();
            context.roundRect(x, y, size, size, size / 5);
            context.fill();
        } else {
            context.fillRect(x, y, size, size);
        }
        // The states that need attention also differ in shape, for viewers who cannot tell the colours apart.
        if (state === "pending") context.clearRect(x + size / 4, y + size / 4, size / 2, size / 2);
        if (state === "failing") context.clearRect(x + size / 5, y + size * 0.42, size * 0.6, size * 0.16);
    });
}

export function Tiles({ pods, pitch, node }: { pods: PodTile[]; pitch: number; node: string }): JSX.Element {
    const frame = useRef<HTMLDivElement>(null);
    const canvas = useRef<HTMLCanvasElement>(null);
    const [columns, setColumns] = useState(0);
    const [active, setActive] = useState(-1);
    const theme = useTheme();
    useLayoutEffect(() => {
        const measure = (): void => setColumns(Math.floor((frame.current?.clientWidth ?? 0) / pitch));
        const observer = new ResizeObserver(measure);
        if (frame.current) observer.observe(frame.current);
        measure();
        return () => observer.disconnect();
    }, [pitch]);
    const states = pods.map(([, , state]) => state[0]).join("");
    useLayoutEffect(() => {
        if (canvas.current && columns) draw(canvas.current, pods, columns, pitch);
    }, [states, columns, pitch, theme]);

    const pod = pods[active];
    const indexAt = (event: MouseEvent): number =>
        Math.floor(event.offsetY / pitch) * columns + Math.floor(event.offsetX / pitch);
    const open = (tile?: PodTile): void => tile && location.assign(applicationHref(tile[0], "Pod", tile[1]));
    function press(event: KeyboardEvent): void {
        if (event.key === "Enter") open(pod);
        const step = { ArrowLeft: -1, ArrowRight: 1, ArrowUp: -columns, ArrowDown: columns }[event.key];
        if (step === undefined) return;
        event.preventDefault();
        setActive(Math.max(0, Math.min(pods.length - 1, active + step)));
    }
    const left = (active % columns) * pitch;
    return (
        <div class="tiles" ref={frame}>
            <canvas
                ref={canvas}
                style={{ width: columns * pitch, height: columns && Math.ceil(pods.length / columns) * pitch }}
                tabIndex={0}
                role="application"
                aria-label={`${count(pods.length, "pod")} on ${node}. Select one with the arrow keys and open it with Enter.`}
                onMouseMove={(event) => setActive(indexAt(event))}
                onMouseLeave={() => setActive(-1)}
                onClick={(event) => open(pods[indexAt(event)])}
                onFocus={() => setActive(Math.max(active, 0))}
                onBlur={() => setActive(-1)}
                onKeyDown={press}
            />
            <div aria-live="polite">
                {pod && (
                    <div
                        class="tile-cursor"
                        style={{ left, top: Math.floor(active / columns) * pitch, width: pitch, height: pitch }}
                    >
                        <span class={left > (columns * pitch) / 2 ? "leftward" : ""}>
                            {pod[0]}/{pod[1]} · {POD_STATES[pod[2]].label}
                        </span>
                    </div>
                )}
            </div>
        </div>
    );
}

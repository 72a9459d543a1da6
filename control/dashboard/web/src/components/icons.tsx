// Line icons on a 24-unit grid.

import type { JSX } from "preact";

const PATHS = {
    logo: "M3 17a9 10 0 0 1 18 0zM8 17l1-9M16 17l-1-9M12 17V7M6 17l-1 3M12 17v3M18 17l1 3",
    overview: "M4 4h7v9H4zM15 4h5v5h-5zM15 13h5v7h-5zM4 17h7v3H4z",
    map: "M3 9h5v6H3zM16 3h5v6h-5zM16 15h5v6h-5zM8 12h4M16 6h-4v12h4",
    applications: "M12 3l9 5-9 5-9-5zM3 12.5l9 5 9-5M3 17l9 5 9-5",
    artifacts: "M12 3l8 4.5v9L12 21l-8-4.5v-9zM4 7.5l8 4.5 8-4.5M12 12v9",
    failover: "M2 12h5l3-7 4 14 3-7h5",
    theme: "M20 14a8 8 0 1 1-10-10 7 7 0 0 0 10 10z",
    upload: "M12 16V4M7 9l5-5 5 5M4 16v4h16v-4",
};

export type IconName = keyof typeof PATHS;

export function Icon({ name }: { name: IconName }): JSX.Element {
    return (
        <svg class="icon" viewBox="0 0 24 24" aria-hidden="true">
            <path d={PATHS[name]} />
        </svg>
    );
}

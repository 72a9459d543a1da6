// Reads the imports and exports of a WebAssembly component, by the component model's binary format.

export interface Outline {
    isComponent: boolean;
    imports: string[];
    exports: string[];
}

const IMPORT_SECTION = 10;
const EXPORT_SECTION = 11;

class Reader {
    private offset = 0;

    constructor(private readonly data: Uint8Array) {}

    get isAtEnd(): boolean {
        return this.offset === this.data.length;
    }

    bytes(length: number): Uint8Array {
        if (!(length <= this.data.length - this.offset))
            throw new Error("the WebAssembly file is truncated or damaged");
        return this.data.subarray(this.offset, (this.offset += length));
    }

    byte(): number {
        return this.bytes(1)[0] ?? 0;
    }

    /** Unsigned LEB128. */
    number(): number {
        for (let value = 0, scale = 1; ; scale *= 128) {
            const byte = this.byte();
            value += (byte & 127) * scale;
            if (byte < 128) return value;
        }
    }

    externName(): string {
        if (this.byte() > 1) throw new Error("this component's names cannot be read here; deploy it with `isopod run`");
        return new TextDecoder().decode(this.bytes(this.number()));
    }

    skipExternType(): void {
        const sort = this.byte();
        // A core module, a value and a type have a second tag. A fresh resource type is the one without an index.
        const tag = [0, 2, 3].includes(sort) ? this.byte() : 0;
        if (sort !== 3 || tag === 0) this.number();
    }

    skipExportedItem(): void {
        if (this.byte() === 0) this.byte();
        this.number();
        if (this.byte() === 1) this.skipExternType();
    }
}

export function outline(wasm: Uint8Array): Outline {
    if (new TextDecoder().decode(wasm.subarray(0, 4)) !== "\0asm") throw new Error("this file is not WebAssembly");
    const reader = new Reader(wasm);
    const found: Outline = { isComponent: reader.bytes(8)[6] === 1, imports: [], exports: [] };
    while (!reader.isAtEnd) {
        const id = reader.byte();
        const section = new Reader(reader.bytes(reader.number()));
        if (!found.isComponent || (id !== IMPORT_SECTION && id !== EXPORT_SECTION)) continue;
        for (let left = section.number(); left > 0; left--) {
            (id === IMPORT_SECTION ? found.imports : found.exports).push(section.externName());
            if (id === IMPORT_SECTION) section.skipExternType();
            else section.skipExportedItem();
        }
    }
    return found;
}

export function servesHttp({ exports }: Outline): boolean {
    return exports.some((name) => /^wasi:http\/(incoming-)?handler@/.test(name));
}

// Runs the simulator's module for one request, off the page's thread. The page stops a run by
// terminating this worker.

/** @param {{ base64: string, request: unknown }} job */
async function simulate({ base64, request }) {
  const json = new TextEncoder().encode(JSON.stringify(request));
  const worker = {
    /** @param {number} address */
    read_request: (address) => bytesAt(address, json.length).set(json),
    /**
     * @param {number} address
     * @param {number} length
     */
    post_reply: (address, length) =>
      postMessage(JSON.parse(new TextDecoder().decode(bytesAt(address, length)))),
  };

  const { instance } = await WebAssembly.instantiate(await decompress(base64), { worker });
  const { memory, handle } =
    /** @type {{ memory: WebAssembly.Memory, handle: (length: number) => void }} */ (
      instance.exports
    );

  /**
   * Addresses arrive as signed numbers.
   * @type {(address: number, length: number) => Uint8Array}
   */
  const bytesAt = (address, length) => new Uint8Array(memory.buffer, address >>> 0, length);
  handle(json.length);
}

/** @param {string} base64 */
function decompress(base64) {
  const text = atob(base64);
  const bytes = new Uint8Array(text.length).map((_, index) => text.charCodeAt(index));
  const stream = new Blob([bytes]).stream().pipeThrough(new DecompressionStream("deflate"));
  return new Response(stream).arrayBuffer();
}

addEventListener("message", ({ data }) => {
  simulate(data).catch((error) => {
    const text = `The simulator failed (${error}). The run may need too much memory; try a shorter one.`;
    postMessage({ kind: "error", text });
  });
});

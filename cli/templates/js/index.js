import { Hono } from "hono";

const app = new Hono();

app.use(async (c, next) => {
  console.log(`${c.req.method} ${c.req.path}`);
  await next();
});

app.get("/", (c) => c.text("Hello from {{name}}!\n"));

addEventListener("fetch", (event) => event.respondWith(app.fetch(event.request)));

// The types of requests and responses, looked up by route in the generated schema.
import type { components, paths } from './schema';

export type Schema<Name extends keyof components['schemas']> = components['schemas'][Name];
export type Refusal = Schema<'Refusal'>;

export type Method = 'get' | 'post' | 'delete';
type Json = 'application/json';
type Responding<Kind extends string, T = unknown> = { responses: { 200: { content: Record<Kind, T> } } };

/** The routes that have the method `M` and this kind of response. */
export type Route<M extends Method, Kind extends string = Json> = {
  [R in keyof paths]: paths[R][M] extends Responding<Kind> ? R : never;
}[keyof paths];

/** All routes with a GET, including downloads and WebSockets. */
export type AnyGetRoute = { [R in keyof paths]: paths[R]['get'] extends object ? R : never }[keyof paths];

type Content<M extends Method, R extends keyof paths, Kind extends string> =
  paths[R][M] extends Responding<Kind, infer T> ? T : never;

export type Answer<M extends Method, R extends keyof paths> = Content<M, R, Json>;
export type Preview<R extends keyof paths> = Content<'post', R, 'dry-run'>;
export type Item<R extends keyof paths> = Content<'get', R, 'text/event-stream'>;

type ParametersOf<Operation> = Operation extends { parameters: infer All }
  ? Pick<All, keyof All & ('path' | 'query')>
  : never;

type BodyOf<Operation> = Operation extends { requestBody?: never }
  ? { body?: never }
  : Operation extends { requestBody: { content: Record<Json, infer Body> } }
    ? { body: Body }
    : Operation extends { requestBody?: { content: Record<Json, infer Body> } }
      ? { body?: Body }
      : never;

/** The `path`, `query` and `body` of a request. */
export type Input<M extends Method, R extends keyof paths> = ParametersOf<paths[R][M]> & BodyOf<paths[R][M]>;

/** An argument that may be omitted if all its fields are optional. */
export type Argument<T> = object extends T ? [input?: T] : [input: T];

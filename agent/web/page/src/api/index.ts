// What views use of the agent's API.
export { ask, bearerKey, del, get, post, preview, request, urlOf } from './client';
export { ApiError, UNREACHABLE, nullIf, refusalOf } from './error';
export { currentUser, isAdmin, mayChange, mayRead, signOut, useSession } from './session';
export {
  invalidate,
  useFollowed,
  useFollowedAll,
  useLive,
  useObstacle,
  usePolled,
  usePolledAll,
  useSummary,
  useSummaryPart,
} from './store';
export type { Collector, Loaded } from './store';
export type { Answer, Input, Item, Preview, Refusal, Route, Schema } from './types';

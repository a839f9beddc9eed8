// State outside of components, and the means to re-render only the components whose data has changed.
import { Component, type ComponentChildren, type ComponentType, h } from 'preact';
import { useLayoutEffect, useReducer, useRef } from 'preact/hooks';

/** A value that tells its listeners when it is replaced. */
export class Observable<T> {
  private listeners = new Set<() => void>();

  constructor(private current: T) {}

  get value(): T {
    return this.current;
  }

  set(value: T) {
    if (value === this.current) return;
    this.current = value;
    for (const listener of [...this.listeners]) listener();
  }

  /** Returns the function that ends the subscription. */
  subscribe(listener: () => void): () => void {
    this.listeners.add(listener);
    return () => this.listeners.delete(listener);
  }
}

/** Returns a function that re-renders the component. */
export function useRerender(): () => void {
  return useReducer<number, void>((count) => count + 1, 0)[1];
}

/** Returns plain data that is derived from `source`, and re-renders when that data changes. */
export function useSelected<T, Part>(source: Observable<T>, select: (value: T) => Part): Part {
  const rerender = useRerender();
  const latest = useRef<{ select: typeof select; part: Part }>(undefined);
  const part = share(latest.current?.part, select(source.value));
  latest.current = { select, part };
  useLayoutEffect(() => {
    const check = () => {
      const shown = latest.current;
      if (shown && share(shown.part, shown.select(source.value)) !== shown.part) rerender();
    };
    check();
    return source.subscribe(check);
  }, [source]);
  return part;
}

/** Returns the value of `source`, and re-renders when it is replaced. */
export function useObserved<T>(source: Observable<T>): T {
  const rerender = useRerender();
  const shown = source.value;
  useLayoutEffect(() => {
    if (source.value !== shown) rerender();
    return source.subscribe(rerender);
  }, [source]);
  return shown;
}

function isPlain(value: unknown): value is Record<string, unknown> {
  return Array.isArray(value) || (value != null && Object.getPrototypeOf(value) === Object.prototype);
}

/** Returns data equal to `next` that reuses the unchanged parts of `before`, so that `===` detects changes. */
export function share<T>(before: unknown, next: T): T;
export function share(before: unknown, next: unknown): unknown {
  if (before === next || !isPlain(before) || !isPlain(next)) return next;
  if (Array.isArray(before) !== Array.isArray(next)) return next;
  const keys = Object.keys(before);
  const fields = Object.entries(next).map(([key, value]) => [key, share(before[key], value)] as const);
  const isKept = fields.every(([key, value], i) => key === keys[i] && value === before[key]);
  if (isKept && fields.length === keys.length) return before;
  return Array.isArray(next) ? fields.map(([, value]) => value) : Object.fromEntries(fields);
}

/** Makes a component that ignores a render of its parent if its props are the same. */
export function memo<Props extends object>(draw: (props: Props) => ComponentChildren): ComponentType<Props> {
  return class extends Component<Props> {
    shouldComponentUpdate(next: Props) {
      for (const key in { ...this.props, ...next }) {
        if (Reflect.get(this.props, key) !== Reflect.get(next, key)) return true;
      }
      return false;
    }

    render() {
      return h(draw, this.props);
    }
  };
}

// A block whose content depends on its width.
import type { ComponentChildren } from 'preact';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';

export function Sized({ children }: { children: (width: number) => ComponentChildren }) {
  const element = useRef<HTMLDivElement>(null);
  const [width, setWidth] = useState(0);
  useLayoutEffect(() => {
    const block = element.current;
    if (!block) return;
    const measure = () => setWidth(block.clientWidth);
    // Resizing the block within the observer's callback would be reported as a loop.
    const observer = new ResizeObserver(() => requestAnimationFrame(measure));
    measure();
    observer.observe(block);
    return () => observer.disconnect();
  }, []);
  return (
    <div ref={element} class="sized" style={{ overflowX: 'clip' }}>
      {width > 0 && children(width)}
    </div>
  );
}

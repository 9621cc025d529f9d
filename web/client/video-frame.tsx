// One frame of a video, for results that have no picture of their own.

import { useEffect, useRef, useState } from "preact/hooks";

/** Position of the frame, as a part of the video's length. Many videos begin with black. */
const POSITION = 1 / 3;

interface Properties {
  source: string;
  label: string;
  onClick: () => void;
}

export function Still({ source, label, onClick }: Properties) {
  const frame = useRef<HTMLDivElement>(null);
  const [state, setState] = useState<"unseen" | "seen" | "failed">("unseen");
  useEffect(() => {
    // A page lists many videos. Only those that the user scrolls to are read.
    const observer = new IntersectionObserver((entries) => {
      if (!entries.some(({ isIntersecting }) => isIntersecting)) return;
      observer.disconnect();
      setState("seen");
    });
    if (frame.current) observer.observe(frame.current);
    return () => observer.disconnect();
  }, []);
  if (state === "failed") return null;
  return (
    <div ref={frame} class="poster frame" role="img" aria-label={label} onClick={onClick}>
      {state === "seen" && (
        <video
          src={source}
          preload="metadata"
          muted
          playsinline
          onLoadedMetadata={({ currentTarget: video }) => {
            video.currentTime = POSITION * video.duration;
          }}
          onError={() => setState("failed")}
        />
      )}
    </div>
  );
}

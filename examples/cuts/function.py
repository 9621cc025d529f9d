"""Finds scene cuts, and yields a row for the first frame after each.

Like PySceneDetect's ContentDetector, it measures how much hue, saturation and brightness change
from one frame to the next. So it overlooks a slow fade, and takes a flash for two cuts.
"""

import cv2

# A cut changes the whole image, so small frames are enough.
HEIGHT = 144
FRAMES_AFTER = 1

# This is ContentDetector's default, for scores from 0 to 255. A lower one finds more cuts.
THRESHOLD = 27


def rows(frame):
    if not frame.after:
        return

    next_frame = frame.after[0]
    score = cv2.absdiff(convert_to_hsv(frame), convert_to_hsv(next_frame)).mean()
    if score >= THRESHOLD:
        yield {"time_s": next_frame.time_s, "score": round(score, 1)}


def convert_to_hsv(frame):
    return cv2.cvtColor(frame.pixels, cv2.COLOR_RGB2HSV)

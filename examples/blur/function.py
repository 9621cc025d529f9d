"""Blurs the faces that OpenCV's Haar cascade finds.

The cascade misses faces that are small, covered or seen from the side, so do not rely on it to hide
anybody. To use a better model, put its file into this directory and change `find_faces`.
"""

import functools
from typing import NamedTuple

import cv2
import numpy as np

# The cascade often loses a face for a moment, so the faces in these neighbours count too.
FRAMES_BEFORE = 3
FRAMES_AFTER = 3

# A frame's longer side shrinks to this size for the search, which is faster but loses small faces.
SEARCH_SIZE_PX = 480
# The cascade knows only upright faces, so it also searches tilted copies of the frame.
TILTS_DEGREES = [-20, 0, 20]
# The cascade's box leaves out the hair and the chin, so the blurred circle is larger.
RADIUS_PER_WIDTH = 0.7

cascade = cv2.CascadeClassifier(cv2.data.haarcascades + "haarcascade_frontalface_alt2.xml")


class Face(NamedTuple):
    centre: tuple[int, int]
    radius: int


def transform(frame):
    nearby_frames = [*frame.before, frame, *frame.after]
    faces = [face for nearby in nearby_frames for face in find_faces(nearby)]
    if not faces:
        return frame.pixels

    mask = np.zeros(frame.pixels.shape[:2], np.uint8)
    for face in faces:
        cv2.circle(mask, face.centre, face.radius, color=1, thickness=cv2.FILLED)

    kernel_px = max(face.radius for face in faces)
    blurred = cv2.blur(frame.pixels, (kernel_px, kernel_px))
    return cv2.copyTo(blurred, mask, frame.pixels)


# A frame is the neighbour of several others, but with the cache it is searched only once.
@functools.lru_cache
def find_faces(frame):
    gray = cv2.cvtColor(frame.pixels, cv2.COLOR_RGB2GRAY)
    scale = min(1, SEARCH_SIZE_PX / max(gray.shape))
    small = cv2.resize(gray, None, fx=scale, fy=scale, interpolation=cv2.INTER_AREA)
    height, width = small.shape

    faces = []
    for tilt in TILTS_DEGREES:
        rotation = cv2.getRotationMatrix2D((width / 2, height / 2), tilt, scale=1)
        tilted = cv2.warpAffine(small, rotation, (width, height))
        back_to_frame = cv2.invertAffineTransform(rotation) / scale

        for left, top, box_width, box_height in cascade.detectMultiScale(tilted, scaleFactor=1.2):
            x, y = back_to_frame @ (left + box_width / 2, top + box_height / 2, 1)
            radius = RADIUS_PER_WIDTH * box_width / scale
            faces.append(Face((round(x), round(y)), round(radius)))
    return faces

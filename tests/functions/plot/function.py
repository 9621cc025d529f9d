"""Uses Matplotlib, which builds a cache of fonts in its home when it is first imported."""

import io

import matplotlib.pyplot as plt

EVERY_S = 60


def rows(frame):
    image = io.BytesIO()
    plt.hist(frame.pixels.ravel())
    plt.savefig(image, format="png")
    yield {"format": image.getvalue()[1:4].decode()}

"""How a job ends, and the final result that follows from it."""

from __future__ import annotations

from dataclasses import dataclass

from .records import Finished, JobResult, State


@dataclass(frozen=True)
class Ending:
    state: State
    reason: str | None = None
    finished: Finished | None = None

    def merge(self, early_result: Finished | None) -> Ending:
        """Combines this ending with the outputs that were published before the captions.

        If there are such outputs, the job is done however its captions have ended, and their
        failure becomes a warning.
        """
        if not early_result:
            return self
        if not early_result["outputs"] and self.state != "done":
            return self

        if self.state == "done":
            captions_warning = self.reason
        elif self.state == "cancelled":
            captions_warning = "The captions were cancelled."
        else:
            captions_warning = f"There are no captions. {self.reason}"
        warnings = [text for text in (early_result.get("reason"), captions_warning) if text]

        captions = self.finished["outputs"] if self.finished else []
        outputs = early_result["outputs"] + captions
        return Ending("done", " ".join(warnings) or None, {**early_result, "outputs": outputs})

    def to_result(self, job_id: str, generation: int) -> JobResult:
        finished = self.finished or Finished(outputs=[])
        return JobResult(
            job=job_id,
            state=self.state,
            generation=generation,
            reason=self.reason,
            outputs=finished["outputs"],
            video=finished.get("video"),
            audio=finished.get("audio"),
        )


CANCELLED = Ending("cancelled", "The job was cancelled.")


def find_early_result(claim: JobResult | None) -> Finished | None:
    """Returns the outputs that an earlier driver has published before the captions, if any."""
    if not claim or not claim.get("outputs"):
        return None
    return Finished(
        outputs=claim["outputs"],
        video=claim.get("video"),
        audio=claim.get("audio"),
        reason=claim.get("reason"),
    )

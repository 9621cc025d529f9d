"""How a job ends, and the final result that follows from it."""

from dataclasses import dataclass

from vpdriver.storage.records import Finished, JobResult, JobWarning, Joined, ReasonCode, State


@dataclass(frozen=True)
class Ending:
    state: State
    reason: str | None = None
    finished: Finished | None = None
    code: ReasonCode | None = None

    @staticmethod
    def from_failure(code: ReasonCode, reason: str) -> Ending:
        return Ending("failed", reason, code=code)

    @staticmethod
    def from_finished(finished: Finished) -> Ending:
        return Ending("done", summarize_warnings(finished), finished)

    def merge(self, early_result: Finished | None, joined: Joined | None) -> Ending:
        """Adds the outputs that the job has made earlier, which stay however it ends."""
        ending = self._add_early_result(early_result)
        if not joined:
            return ending
        if ending.finished:
            return Ending.from_finished(add_joined(ending.finished, joined))
        if not joined["finished"]["outputs"]:
            return ending

        message = f"The recipe's other outputs are missing. {ending.reason}"
        rest = Finished(outputs=[], warnings=[JobWarning(code="not_recorded", message=message)])
        return Ending.from_finished(add_joined(rest, joined))

    def _add_early_result(self, early_result: Finished | None) -> Ending:
        """Combines this ending with the outputs that were published before the captions.

        If there are such outputs, the job is done however its captions have ended, and their
        failure becomes a warning.
        """
        if not early_result:
            return self
        if not early_result["outputs"] and self.state != "done":
            return self

        warnings = early_result["warnings"] + self._list_caption_warnings()

        captions = self.finished["outputs"] if self.finished else []
        outputs_by_name = {output["name"]: output for output in early_result["outputs"]}
        for output in captions:
            # A manifest with captions takes the place of the earlier one, when `publish` copies it.
            replaced = outputs_by_name.get(output["name"], output)
            outputs_by_name[output["name"]] = {**output, "key": replaced["key"]}
        outputs = list(outputs_by_name.values())
        return Ending.from_finished({**early_result, "outputs": outputs, "warnings": warnings})

    def _list_caption_warnings(self) -> list[JobWarning]:
        if self.finished:
            return self.finished["warnings"]
        if self.state == "cancelled":
            return [JobWarning(code="no_captions", message="The captions were cancelled.")]
        return [JobWarning(code="no_captions", message=f"There are no captions. {self.reason}")]

    def to_result(self, job_id: str, generation: int) -> JobResult:
        finished = self.finished or Finished(outputs=[], warnings=[])
        return JobResult(
            job=job_id,
            state=self.state,
            generation=generation,
            reason=self.reason,
            reason_code=self.code,
            warnings=finished["warnings"],
            tracks=finished.get("tracks", []),
            outputs=finished["outputs"],
            video=finished.get("video"),
            audio=finished.get("audio"),
        )


CANCELLED = Ending("cancelled", "The job was cancelled.")


def add_joined(finished: Finished, joined: Joined | None) -> Finished:
    """Adds what joining has made. An early result that comes from a claim has it already."""
    if not joined:
        return finished

    earlier = joined["finished"]
    outputs = {output["name"]: output for output in earlier["outputs"] + finished["outputs"]}
    warnings = [warning for warning in finished["warnings"] if warning not in earlier["warnings"]]
    total = finished.copy()
    total["outputs"] = [outputs[name] for name in sorted(outputs)]
    total["warnings"] = earlier["warnings"] + warnings
    if earlier["outputs"]:
        total["video"] = earlier.get("video") or finished.get("video")
        total["audio"] = earlier.get("audio") or finished.get("audio")
    return total


def summarize_warnings(finished: Finished) -> str | None:
    """Returns the `reason` of a job that has outputs."""
    return " ".join(warning["message"] for warning in finished["warnings"]) or None


def find_early_result(claim: JobResult | None) -> Finished | None:
    """Returns the outputs that an earlier driver has published before the captions, if any."""
    if not claim or not claim.get("outputs"):
        return None
    return Finished(
        outputs=claim["outputs"],
        video=claim.get("video"),
        audio=claim.get("audio"),
        warnings=claim.get("warnings", []),
        tracks=claim.get("tracks", []),
    )

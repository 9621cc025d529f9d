"""RegisterImage stores the architecture. moto ignores it."""

from moto.core.responses import ActionResult
from moto.ec2.responses.amis import AmisResponse


def _register(response):
    response.error_on_dryrun()
    name, description = response._get_param("Name"), response._get_param("Description", "")
    image = response.ec2_backend.register_image(name, description)
    # The default is that of AWS.
    image.architecture = response._get_param("Architecture", "i386")
    return ActionResult({"ImageId": image.id})


def apply() -> None:
    AmisResponse.register_image = _register

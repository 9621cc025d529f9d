"""moto's state of the region. Callers that change it hold the launcher's lock."""

import os

from moto.autoscaling.models import ASG_NAME_TAG, autoscaling_backends
from moto.ec2.models import ec2_backends

from stacks.resources import ACCOUNT

GROUP_TAG = ASG_NAME_TAG


def ec2():
    return ec2_backends[ACCOUNT][os.environ["AWS_DEFAULT_REGION"]]


def scaling():
    return autoscaling_backends[ACCOUNT][os.environ["AWS_DEFAULT_REGION"]]

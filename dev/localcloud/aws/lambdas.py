"""Lambda's `Invoke`. The Lambdas run in another service (dev/localcloud/src/lambda), but the call
passes through here, so that a strict region checks the caller's rights.
"""

import contextlib
import http.client
import json

from stacks.api import CloudFormation


def parse_name(environ) -> str:
    """The path is `/2015-03-31/functions/NAME/invocations`."""
    return environ["PATH_INFO"].split("/")[3]


class Invoker:
    """A WSGI application."""

    def __init__(self, formation: CloudFormation, lambda_address: str):
        self.formation = formation
        self.lambda_address = lambda_address

    def __call__(self, environ, start_response):
        status, headers, body = self._invoke(environ)
        headers["Content-Length"] = str(len(body))
        start_response(f"{status} {http.client.responses[status]}", list(headers.items()))
        return [body]

    def _invoke(self, environ):
        lambdas = {}
        for stack in list(self.formation.stacks.values()):
            lambdas |= stack.find_by_id("AWS::Lambda::Function")
        resource = lambdas.get(parse_name(environ))
        if not resource:
            return _refuse(404, "ResourceNotFoundException", "No stack has this Lambda")
        if ("TenancyConfig" in resource.properties) != ("HTTP_X_AMZ_TENANT_ID" in environ):
            reason = "A tenant id is needed with tenant isolation, and not allowed without it"
            return _refuse(400, "InvalidParameterValueException", reason)

        path = f"/{resource.properties['Handler']}/invocations"
        # No Lambda may run longer than this.
        connection = http.client.HTTPConnection(self.lambda_address, timeout=900)
        try:
            with contextlib.closing(connection):
                connection.request("POST", path, environ["wsgi.input"].read())
                response = connection.getresponse()
                error = response.getheader("X-Amz-Function-Error")
                headers = {"X-Amz-Function-Error": error} if error else {}
                return response.status, headers, response.read()
        except OSError as error:
            return _refuse(500, "ServiceException", str(error))


def _refuse(status: int, code: str, message: str):
    return status, {"X-Amzn-ErrorType": code}, json.dumps({"message": message}).encode()

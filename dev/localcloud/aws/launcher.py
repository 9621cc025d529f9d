"""Starts the control API of a local region: moto with corrections, a lock for its state,
CloudFormation, SNS, SQS, Lambda's `Invoke`, and endpoints for the instance manager.
"""

import argparse
import io
import os
import pathlib
import signal
import socket
import sys
import threading

# Never use credentials or metadata from outside this machine.
os.environ.setdefault("AWS_EC2_METADATA_DISABLED", "true")
os.environ.setdefault("AWS_ACCESS_KEY_ID", "local")
os.environ.setdefault("AWS_SECRET_ACCESS_KEY", "local")
os.environ.setdefault("AWS_DEFAULT_REGION", "us-east-1")
# A region starts without images.
os.environ.setdefault("MOTO_EC2_LOAD_DEFAULT_AMIS", "false")

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent))

import corrections  # noqa: E402
import instance_manager_api  # noqa: E402
import sns  # noqa: E402
from lambdas import Invoker  # noqa: E402
from sqs import Sqs  # noqa: E402
from stacks.api import CloudFormation  # noqa: E402
from stacks.resources import Aws  # noqa: E402
from strict import Strict  # noqa: E402


class Application:
    """Serialises moto's requests, because its models are not thread-safe."""

    def __init__(self, moto_application, own_services, strict: Strict | None):
        self.moto, self.own_services, self.strict = moto_application, own_services, strict
        self.lock = threading.RLock()

    def __call__(self, environ, start_response):
        # Reads the body before it takes the lock, so that a slow client does not block others.
        length = int(environ.get("CONTENT_LENGTH") or 0)
        environ["wsgi.input"] = io.BytesIO(environ["wsgi.input"].read(length))
        if self.strict:
            return self.strict.answer(environ, start_response, self._serve)
        return self._serve(environ, start_response)

    def _serve(self, environ, start_response):
        for name, service in self.own_services.items():
            if f"/{name}/aws4_request" in environ.get("HTTP_AUTHORIZATION", ""):
                return service(environ, start_response)
        with self.lock:
            if environ.get("PATH_INFO", "").startswith("/_instance_manager/"):
                return instance_manager_api.answer(environ, start_response, self.strict)
            return self.moto(environ, start_response)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--address", required=True, help="address to listen on, e.g. 127.20.0.2")
    parser.add_argument("--port", type=int, default=5000)
    parser.add_argument(
        "--state", type=pathlib.Path, required=True, help="state directory of the region"
    )
    parser.add_argument(
        "--network",
        type=int,
        required=True,
        help="N of 127.N.0.0/16 or, with machines, 10.N.0.0/16",
    )
    parser.add_argument("--s3", help="URL of S3; default: that of moto")
    parser.add_argument("--balancer", default="", help="where the load balancer listens")
    parser.add_argument("--lambdas", default="", help="where the Lambda service listens")
    parser.add_argument("--strict", action="store_true", help="enforce rights, and be slow")
    options = parser.parse_args()
    if not options.address.startswith((f"127.{options.network}.", f"10.{options.network}.")):
        parser.error(
            f"address {options.address} is not in 127.{options.network}.0.0/16 "
            f"or 10.{options.network}.0.0/16"
        )

    os.chdir(options.state)
    os.environ["MOTO_PORT"] = str(options.port)

    from moto.moto_server.werkzeug_app import DomainDispatcherApplication, create_backend_app
    from werkzeug.serving import WSGIRequestHandler, make_server

    corrections.apply()

    # Python's HTTP server looks up its own name in DNS when it binds. Without an answer this takes
    # seconds.
    socket.getfqdn = lambda name="": name or options.address

    class Handler(WSGIRequestHandler):
        protocol_version = "HTTP/1.1"

        def log_request(self, code="-", size="-"):
            if isinstance(code, int) and code < 400:
                return
            super().log_request(code, size)

    own = f"http://{options.address}:{options.port}"
    buckets = frozenset(path.name for path in options.state.glob("s3/*"))
    aws = Aws(os.environ["AWS_DEFAULT_REGION"], own, options.s3 or own, options.balancer, buckets)
    formation, strict = CloudFormation(aws, options.state), None
    if options.strict:
        strict = Strict(options.address, lambda: list(formation.stacks.values()))
        formation.keys_of = strict.keys.of_lambda
    moto = DomainDispatcherApplication(create_backend_app)
    own_services = {"cloudformation": formation, "sns": sns.publish, "sqs": Sqs(own)}
    own_services["lambda"] = Invoker(formation, options.lambdas)
    application = Application(moto, own_services, strict)
    server = make_server(
        options.address, options.port, application, threaded=True, request_handler=Handler
    )
    for name in (signal.SIGTERM, signal.SIGINT):
        signal.signal(name, lambda *_: os._exit(0))
    print(f"control api listening address={options.address} port={options.port}", flush=True)
    server.serve_forever()


if __name__ == "__main__":
    main()

"""CloudFormation for a local region.

moto's own replaces a group at each update, skips what it does not know, and has neither events nor
a rollback. This one calls the region's APIs, as CloudFormation does on AWS.

    api → stack → template: what is wanted
                → resources: the calls
                → deployed: what the region's other services must do
"""

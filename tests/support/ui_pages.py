"""The addresses of the web UI's pages, for the tests that open all of them."""


def pages(host):
    """Addresses of all pages, with objects that exist."""
    client = host.client()
    call = client.request("GET", "/api/v1/calls?limit=1&function=score")["items"][0]
    sandbox = client.request("GET", "/api/v1/sandboxes")["items"][0]["id"]
    deployed = next(app for app in client.request("GET", "/api/v1/apps")["items"] if app["version"])
    images = [each["id"] for each in client.request("GET", "/api/v1/images")["items"]]
    image, other_image = images[0], images[-1]
    host_name = client.request("GET", "/api/v1/hosts")["items"][0]["name"]
    return {
        "overview": "/",
        "welcome": "/welcome",
        "queue": "/queue",
        "usage": "/usage",
        "compare": "/compare",
        "apps": "/apps",
        "app": f"/apps/{call['app_id']}",
        "calls": "/calls",
        "call": f"/calls/{call['id']}",
        "call-log": f"/calls/{call['id']}?tab=logs",
        "timeline": "/calls?tab=timeline",
        "containers": "/containers?all=1",
        "container": f"/containers/{call['container_id']}",
        "function": f"/apps/{deployed['id']}/morning",
        "try-it": f"/apps/{deployed['id']}/greet?tab=try",
        "versions": f"/apps/{deployed['id']}?tab=versions",
        "sandboxes": "/sandboxes",
        "sandbox": f"/sandboxes/{sandbox}",
        "sandbox-files": f"/sandboxes/{sandbox}?tab=files&path=/etc",
        "schedules": "/schedules",
        "objects": "/objects",
        "secrets": "/secrets",
        "host": f"/hosts/{host_name}",
        "checks": f"/hosts/{host_name}?tab=checks",
        "hosts": "/hosts",
        "endpoints": "/endpoints",
        "proxy-tokens": "/endpoints?tab=tokens",
        "gpus": "/gpus",
        "cloud": "/cloud",
        "events": "/events",
        "users": "/admin",
        "tokens": "/admin?tab=tokens",
        "members": "/admin?tab=members",
        "volumes": "/volumes",
        "volume": "/volumes/"
        + client.request("GET", "/api/v1/objects?kind=volume")["items"][0]["id"],
        "images": "/images",
        "builds": "/builds",
        "image": f"/images/{image}",
        "tree": f"/images/{image}?tab=tree&path=/usr",
        "reads": f"/images/{image}?tab=reads",
        "overlap": f"/images/overlap?images={image},{other_image}",
        "workspaces": "/workspaces",
        "workspace": "/workspaces/desk",
        "models": "/models",
        "invitations": "/admin?tab=invitations",
        "all-workspaces": "/admin?tab=workspaces",
        "shares": "/admin?tab=shares",
        "settings": "/admin?tab=settings",
    }

"""A WSGI app, for the commands of waitress and gunicorn."""


def app(environ, start_response):
    number = int(environ["PATH_INFO"].rpartition("/")[2])
    start_response("200 OK", [])
    return [b"%d" % (2 * number)]

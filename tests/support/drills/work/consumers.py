from coordination import consumer


@consumer("declared")
def handle(message):
    pass

# The dashboard has no API objects and no rights: it acts with the signed-in user's token.

# A configuration without settings.
{}

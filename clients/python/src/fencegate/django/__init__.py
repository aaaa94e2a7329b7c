"""Add "fencegate.django" to INSTALLED_APPS. It fences all databases but those in the setting FENCEGATE_UNFENCED."""

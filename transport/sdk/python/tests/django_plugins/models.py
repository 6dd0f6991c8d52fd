"""Each plugin has its own model, so that one cache cannot hide a fault of the other."""

import pghistory
import pgtrigger
import reversion
from django.db import models


class Row(models.Model):
    id = models.BigIntegerField(primary_key=True)
    note = models.CharField(max_length=200)

    class Meta:
        abstract = True


class Cacheops(Row):
    pass


class Cachalot(Row):
    pass


@reversion.register()
@pghistory.track()
class Audited(Row):
    parent = models.ForeignKey("self", models.DO_NOTHING, null=True)

    class Meta:
        triggers = (pgtrigger.Protect(name="keep", operation=pgtrigger.Delete),)

"""Settings of the shop's accounting, whose `atomic()` blocks write to two databases."""

from shop import settings as shop

INSTALLED_APPS = ["coordination", "accounting", *shop.INSTALLED_APPS]
DATABASES = shop.DATABASES | {
    "accounting": shop.env.db_url("ACCOUNTING_DATABASE_URL", default="postgres:///accounting")
}
DATABASE_ROUTERS = ["accounting.routers.AccountingRouter"]
DEFAULT_AUTO_FIELD = shop.DEFAULT_AUTO_FIELD

COORDINATION = {"NODE": "shop", "ATOMIC_DATABASES": ["default", "accounting"]}

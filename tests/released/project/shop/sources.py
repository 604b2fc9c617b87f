from coordination.caches import ModelSource


class Products(ModelSource):
    model = "shop.Product"
    key = "product:{id}"
    fields = ("name",)

from coordination.caches import ModelSource


class Products(ModelSource):
    model = "shop.Product"
    key = "product:{id}"
    fields = ("name",)


class Offers(ModelSource):
    model = "shop.Offer"
    key = "offer:{id}"
    fields = ("name", "cents")

"""What all list pages share: the filter language, pagination, quick filters and the view."""

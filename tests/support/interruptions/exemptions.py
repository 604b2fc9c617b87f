"""The public calls that have no row, as patterns under the reason."""

EXEMPT = {
    "It does no I/O.": """
        barrier cascading counter.* distributed_transaction election fenced_value lock.__call__
        multilock participant queue register register_group semaphore slot_of stale_tokens
        unregister with_dashboard throttle_logins optimistic.__call__
        *.ensure_held *.when_lost *Filter.filter CoordinationRouter.* Ring.* SessionTicket.*
        Context.call Context.stored_signatures Context.vote_no Attempt.expire Attempt.set
        Continuation.failure_site Failure.context
        Continuation.decrypted Continuation.request dead_letters.rea* queue.require
        distributed_transaction.enlist FencedQuerySet.fenced Membership.still_member
        QueueBackend.queue ModelSource.verify *Cache.close lock.register_scripts
        QueueBackend.accepted_nodes consumer periodic distributed_atomic distributed_atomic.__call__
        AtomicTransaction.* *.column_names get_cache *Cache.reading report_progress
        task_options once
    """,
    "It is a method of the caches, which have rows under their own names.": "get_cache.*",
    "It is redis-py's lock, with redis-py's promises.": "WriteNotifyCache.lock",
    "It raises NotSupportedByStore.": "WriteBackCache.delete_on_commit",
    "It is the same code as for a lock, on another kind of resource.": """
        Semaphore.__* Semaphore.aacquire Semaphore.*release Semaphore.*renew Semaphore.info
        election.__* election.aacquire election.*release election.*renew election.info
    """,
    "It only passes its arguments to a call that has a row.": """
        Grant.*release Grant.*renew Delivery.* MultiLock.__* ack.__call__
        WriteMigrateCache.delete_on_commit SharedDatabaseScheduler.reserve
    """,
    "It is Django's own query, or Django's code around a write that has a row.": """
        *Admin.* Versioned*Mixin.* VersionedInline.* VersionSerializerField.* *.refresh_from_db
        dead_letters *Record.delete LockGrant.delete objects.count objects.delete objects.update
    """,
    "Concord calls it within a row of the write-back cache or the flusher.": """
        ModelSource.delete ModelSource.load ModelSource.store WriteBackSource.*
    """,
    "It is for a project's tests.": """
        ConcordTestMixin.* ParticipantContract.* Sandbox.* participant_contract
    """,
}

package io.fencegate;

import java.util.Optional;

/** For the first set-up: knows in which call each entity got its values, so that no call writes values from before its lock. */
final class EntityOrigins {
    /** Empty for an entity that no call may write. An object that the application has made has no entry. */
    private static final WeakIdentityMap<Optional<Call>> ORIGINS = new WeakIdentityMap<>();

    private EntityOrigins() {
    }

    static void markRead(Object entity) {
        if (SetUp.followsOrigins()) {
            ORIGINS.put(entity, Optional.ofNullable(Scope.call()));
        }
    }

    static void markStale(Object entity) {
        ORIGINS.put(entity, Optional.empty());
    }

    static void requireFresh(Object entity) {
        Call call = Scope.call();
        Optional<Call> origin = call == null || !call.checksOrigin() ? null : ORIGINS.get(entity);
        if (origin != null && (origin.isEmpty() || !origin.get().isWithin(call))) {
            throw new IllegalStateException("This " + entity.getClass().getName()
                + " was loaded before the lock, so it could overwrite newer data. Load it again inside the call.");
        }
    }
}

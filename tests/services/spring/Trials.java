package shop;

import io.fencegate.Fences;
import jakarta.persistence.EntityManager;
import java.util.concurrent.CompletableFuture;
import org.springframework.http.ResponseEntity;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestMapping;
import org.springframework.web.bind.annotation.RestController;
import shop.Ledger.Receipt;

/** Routes with deliberate mistakes, and a transaction with a timeout. */
@RestController
@RequestMapping("/trials/{id}")
record Trials(Fences locks, Ledger ledger, Queries queries) {
    @PostMapping("/no-lock")
    Receipt noLock(@PathVariable long id) {
        return ledger.add(id, 1);
    }

    @PostMapping("/after-lock")
    Receipt afterLock(@PathVariable long id) {
        locks.transaction("order/" + id, () -> ledger.add(id, 0));
        return ledger.add(id, 1);
    }

    @PostMapping("/no-carry")
    Receipt noCarry(@PathVariable long id) {
        return locks.with("order/" + id, () -> CompletableFuture.supplyAsync(() -> ledger.add(id, 1)).join());
    }

    @PostMapping("/other-order")
    Receipt otherOrder(@PathVariable long id, long other) {
        return locks.transaction("order/" + id, () -> ledger.move(id, other, 1));
    }

    @PostMapping("/timed")
    Receipt timed(@PathVariable long id, String query) {
        return locks.with("order/" + id, () -> queries.timed(id, query));
    }

    @PostMapping("/untimed")
    Receipt untimed(@PathVariable long id, String query) {
        return locks.with("order/" + id, () -> queries.untimed(id, query));
    }

    @ExceptionHandler
    ResponseEntity<String> failed(Exception error) {
        return ResponseEntity.internalServerError().body(error.toString());
    }

    @Service
    static class Queries {
        private final Ledger ledger;
        private final EntityManager entities;

        Queries(Ledger ledger, EntityManager entities) {
            this.ledger = ledger;
            this.entities = entities;
        }

        @Transactional(timeout = 2)
        public Receipt timed(long id, String query) {
            return untimed(id, query);
        }

        @Transactional
        public Receipt untimed(long id, String query) {
            var receipt = ledger.add(id, 1);
            entities.flush();
            entities.createNativeQuery(query).getResultList();
            return receipt;
        }
    }
}

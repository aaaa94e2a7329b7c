package shop;

import io.fencegate.AlreadyCommittedException;
import io.fencegate.FencedException;
import io.fencegate.LockUnavailableException;
import java.util.List;
import org.springframework.http.HttpStatus;
import org.springframework.http.ProblemDetail;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestParam;
import org.springframework.web.bind.annotation.RestController;
import shop.Ledger.Receipt;

@RestController
class Routes {
    private final Orders orders;
    private final Payments payments;

    Routes(Orders orders, Payments payments) {
        this.orders = orders;
        this.payments = payments;
    }

    @GetMapping("/orders")
    List<Order> list() {
        return orders.findTop100ByOrderByIdDesc();
    }

    @PostMapping("/orders")
    Order create() {
        return orders.save(new Order());
    }

    @PostMapping("/orders/{id}/pay")
    Receipt pay(@PathVariable long id, @RequestParam long amount) {
        // With open-in-view, Hibernate keeps this order, although it may change before we get its lock.
        var order = orders.require(id);
        return payments.pay(order.getId(), amount);
    }

    @PostMapping("/orders/{id}/settle")
    Receipt settle(@PathVariable long id, @RequestParam long total) {
        return payments.settle(id, total);
    }

    @PostMapping("/orders/{id}/charge")
    Receipt charge(@PathVariable long id, @RequestParam long amount) {
        return payments.charge(id, amount);
    }

    @PostMapping("/orders/{id}/transfer")
    Receipt transfer(@PathVariable long id, @RequestParam long source, @RequestParam long amount) {
        return payments.transfer(source, id, amount);
    }

    @ExceptionHandler(AlreadyCommittedException.class)
    ProblemDetail booked() {
        return ProblemDetail.forStatusAndDetail(HttpStatus.ACCEPTED, "The payment is booked. Don't send it again.");
    }

    @ExceptionHandler
    ProblemDetail refused(FencedException refusal) {
        return switch (refusal.reason()) {
            case STALE_TOKEN, UNAVAILABLE -> tryAgain(refusal);
            default -> throw refusal;
        };
    }

    @ExceptionHandler(LockUnavailableException.class)
    ProblemDetail tryAgain(RuntimeException refusal) {
        return ProblemDetail.forStatusAndDetail(HttpStatus.CONFLICT, refusal.getMessage());
    }
}

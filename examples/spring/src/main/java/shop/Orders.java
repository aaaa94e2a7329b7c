package shop;

import java.util.List;
import org.springframework.data.jpa.repository.JpaRepository;
import org.springframework.data.jpa.repository.Query;
import org.springframework.http.HttpStatus;
import org.springframework.web.server.ResponseStatusException;

interface Orders extends JpaRepository<Order, Long> {
    List<Order> findTop100ByOrderByIdDesc();

    @Query("select o.paid from Order o where o.id = :id")
    long paid(long id);

    default Order require(long id) {
        return findById(id).orElseThrow(() -> new ResponseStatusException(HttpStatus.NOT_FOUND));
    }
}

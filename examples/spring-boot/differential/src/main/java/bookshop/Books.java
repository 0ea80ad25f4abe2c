package bookshop;

import java.math.BigDecimal;
import org.springframework.data.annotation.Id;
import org.springframework.data.repository.PagingAndSortingRepository;

interface Books extends PagingAndSortingRepository<Books.Book, Long> {
  record Book(@Id Long id, String title, BigDecimal price) {}
}

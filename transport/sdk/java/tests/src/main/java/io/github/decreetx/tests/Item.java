package io.github.decreetx.tests;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import jakarta.persistence.Table;
import org.springframework.data.domain.Persistable;

@Entity
@Table(name = "item")
public class Item implements Persistable<Long> {
    @Id
    private Long id;
    private String note;

    protected Item() {}

    Item(long id, String note) {
        this.id = id;
        this.note = note;
    }

    String getNote() {
        return note;
    }

    void setNote(String note) {
        this.note = note;
    }

    @Override
    public Long getId() {
        return id;
    }

    @Override
    public boolean isNew() {
        return true;
    }
}

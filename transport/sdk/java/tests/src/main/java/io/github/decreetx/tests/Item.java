package io.github.decreetx.tests;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import jakarta.persistence.PostPersist;
import jakarta.persistence.Table;
import org.springframework.data.domain.Persistable;

@Entity
@Table(name = "item")
public class Item implements Persistable<Long> {
    @Id
    private Long id;
    private String note;
    private transient Runnable afterInsert;

    protected Item() {}

    Item(long id, String note) {
        this.id = id;
        this.note = note;
    }

    /** Gives this object an entity listener. */
    Item afterInsert(Runnable listener) {
        afterInsert = listener;
        return this;
    }

    @PostPersist
    void inserted() {
        if (afterInsert != null) {
            afterInsert.run();
        }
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
